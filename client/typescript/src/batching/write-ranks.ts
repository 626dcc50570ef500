/** The ranks and neighbors that a write returns, by the rules of client/tallyring/_batching/write_ranks.py. */
import { invalid } from "../errors.js";
import { nowMs } from "../host/timer.js";
import type { Query } from "../http/transport.js";

/**
 * With `rank: true`, a write returns the member's new `rank` in the board's first window. Pass a
 * window's name or ID for another. The result has no `rank` if the write was queued, the member is
 * not ranked there, or ranks are unavailable. The write succeeds nevertheless. If none of its boards
 * has that window, nothing is written, and it throws `unknown_window`.
 */
export type Ranking = {
  rank?: boolean | string | undefined;
  /** Also return this many `neighbors` on each side of the member. Implies `rank`. */
  around?: number | undefined;
  /** Add the `profile` of the member and of each neighbor. Implies `rank`. */
  profiles?: boolean | undefined;
};

const AROUND_MAX = 100; // as in the HTTP API
// An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With less time left
// than this, a stored write could time out.
const PATIENT_MS = 1_000;

/** Validate these options of a write, and return their query; undefined if it requests no rank. */
export function rankingOf({ rank, around, profiles }: Ranking): Query | undefined {
  if (rank != null && typeof rank !== "boolean" && !(typeof rank === "string" && rank)) {
    throw invalid("rank", "a boolean, or a window's name or ID", rank);
  }
  if (around != null && !(Number.isInteger(around) && around >= 0 && around <= AROUND_MAX)) {
    throw invalid("around", `an integer from 0 to ${AROUND_MAX}`, around);
  }
  if (profiles != null && typeof profiles !== "boolean") throw invalid("profiles", "a boolean", profiles);
  if (!(rank || around || profiles)) return undefined;
  return {
    rank: "true",
    window: typeof rank === "string" ? rank : undefined,
    neighbors: around || undefined,
    profiles: profiles ? "true" : undefined,
  };
}

/** The query parameters of one attempt of a write, whose call ends at `endsAt`. */
export function rankQuery(ranking: Query | undefined, endsAt: number): Query {
  if (!ranking) return {};
  const leftMs = Math.max(0, endsAt - nowMs());
  return { ...ranking, rank_wait_ms: leftMs < PATIENT_MS ? Math.floor(leftMs / 2) : undefined };
}
