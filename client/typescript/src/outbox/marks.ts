/**
 * Tracks which queued entries no region has received, so that they count even after a long outage. The
 * rules are those of client/tallyring/_outbox/marks.py.
 */
import { type Entry, Refused, Unreachable, refusal } from "../errors.js";
import type { Guard } from "../http/transport.js";
import type { Score, Written } from "../types.js";
import { type Mark, type MarkedOutbox, type Row, VolatileOutbox } from "./outbox.js";

export type Result = Written<Score> | Refused;
export type Send = (entries: Entry[], guard: Guard, withoutKeys: boolean) => Promise<Result[]>;

const UNKNOWN_OUTCOME = {
  code: "key_expired",
  status: 410,
  detail: "the entry was sent without its expired key, and may have been counted",
  definite: false,
} as const;

/** Sends an outbox's entries and maintains their marks. */
export class MarkingSender {
  readonly #outbox: MarkedOutbox;
  readonly #send: Send;
  #hasFailed = false;

  constructor(outbox: MarkedOutbox, send: Send) {
    this.#outbox = outbox;
    this.#send = send;
  }

  /** Send rows in one request. Each gets a result, or is `expired` and must be sent without its key. */
  async send(rows: Row[], guard: Guard, withoutKeys: boolean): Promise<{ results: [Row, Result][]; expired: Row[] }> {
    const unsent = rows.filter(([, , mark]) => mark === "unsent");
    const sendable = rows.filter(([, , mark]) => mark !== "keyless");
    if (unsent.length) {
      // An empty request waits for the outage to end. Entries would lose their marks to every timeout
      // and every error from a proxy, and to a crash during the retries.
      const isStored = !(this.#outbox instanceof VolatileOutbox);
      if (!withoutKeys && (isStored || this.#hasFailed)) await this.#request([], guard, false);
      await this.#mark(unsent, withoutKeys ? "keyless" : "sent", guard);
    }
    let outcomes: Result[] = [];
    try {
      if (sendable.length) outcomes = await this.#request(sendable, guard, withoutKeys);
    } catch (error) {
      if (storedNothing(error)) await this.#restore(unsent, guard);
      throw error;
    }
    const received = new Map(sendable.map((row, index) => [row, outcomes[index]!]));
    const stillUnsent = unsent.filter((row) => storedNothing(received.get(row)));
    await this.#restore(stillUnsent, guard);
    const isExpired = (row: Row) => !withoutKeys && (received.get(row) as Refused).code === "key_expired";
    const expired = new Set(stillUnsent.filter(isExpired));
    const resultOf = (row: Row): [Row, Result] => [row, received.get(row) ?? refusal({ ...UNKNOWN_OUTCOME })];
    return { results: rows.filter((row) => !expired.has(row)).map(resultOf), expired: [...expired] };
  }

  async #request(rows: Row[], guard: Guard, withoutKeys: boolean): Promise<Result[]> {
    this.#hasFailed = true;
    const results = await this.#send(rows.map(([, entry]) => entry), guard, withoutKeys);
    this.#hasFailed = false;
    return results;
  }

  async #mark(rows: Row[], mark: Mark, guard: Guard): Promise<void> {
    await guard();
    await this.#outbox.mark(rows.map(([number]) => [number, mark]));
  }

  /** A failure leaves the cautious mark, and must not hide the other entries' results. */
  async #restore(rows: Row[], guard: Guard): Promise<void> {
    if (rows.length) await this.#mark(rows, "unsent", guard).catch(() => {});
  }
}

function storedNothing(outcome: unknown): boolean {
  return outcome instanceof Refused ? outcome.problem.definite === true : outcome instanceof Unreachable && outcome.definite;
}
