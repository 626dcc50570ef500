/** Errors, and which of them another try can change. */
import type { components } from "../api.js";

type Schemas = components["schemas"];
export type Entry = Schemas["BoardEntry"];

/**
 * Refusals by one agent alone, or for now: another region, or a later try, may do. So may it after
 * each 5xx; but a refused entry of a batch has a code alone.
 */
const PASSING = new Set([
  ...["rate_limited", "removed", "leaving", "fork"],
  ...["busy", "internal", "not_counted", "rebuilding"],
]);
/** These blame the request or its credentials. After any other proxy status, try another region. */
const FINAL_PROXY_STATUSES = [400, 401, 403, 407, 414, 431];

/** `entry` is that of a write which failed: given to `write` again, it counts once. */
export class TallyringError extends Error {
  entry?: Entry;
}

/** No region answered in time. */
export class Unreachable extends TallyringError {}

/** Too many entries wait already: these were not taken. */
export class OutboxFull extends TallyringError {}

/** A region refused the request; `code` says why, as docs/errors.md lists them. */
export class Refused extends TallyringError {
  readonly code: string;

  constructor(
    readonly problem: Partial<Schemas["Problem"]>,
    readonly status: number,
    readonly retryAfterMs: number,
  ) {
    super(`${problem.code ?? status}: ${problem.detail ?? "no agent answered"}`);
    this.code = problem.code ?? "";
  }
}

/** Whether a later try, or another region, may do. */
export function passes(error: unknown): boolean {
  if (!(error instanceof Refused)) return error instanceof Unreachable;
  if (!error.code) return !FINAL_PROXY_STATUSES.includes(error.status);
  return error.status >= 500 || PASSING.has(error.code);
}
