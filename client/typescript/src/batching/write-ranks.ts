/** The ranks that a write returns, by the rules of client/tallyring/_batching/write_ranks.py. */
import { invalid } from "../errors.js";
import { nowMs } from "../host/timer.js";
import type { Query } from "../http/transport.js";

/**
 * With `rank: true`, a write returns the member's new `rank` in the board's first window. Pass a
 * window's name or ID for another. The result has no `rank` if the write was queued, the member is
 * not ranked there, or ranks are unavailable. The write succeeds nevertheless. If none of its boards
 * has that window, nothing is written, and it throws `unknown_window`.
 */
export type Ranking = { rank?: boolean | string | undefined };

// An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With less time left
// than this, a stored write could time out.
const PATIENT_MS = 1_000;

/** Validate the `rank` option. */
export function rankOf({ rank }: Ranking): boolean | string {
  if (rank == null) return false;
  if (typeof rank === "boolean" || (typeof rank === "string" && rank)) return rank;
  throw invalid("rank", "a boolean, or a window's name or ID", rank);
}

/** The query parameters of a write with this `rank` option, whose call ends at `endsAt`. */
export function rankQuery(rank: boolean | string, endsAt: number): Query {
  if (!rank) return {};
  const leftMs = Math.max(0, endsAt - nowMs());
  return {
    rank: "true",
    window: typeof rank === "string" ? rank : undefined,
    rank_wait_ms: leftMs < PATIENT_MS ? Math.floor(leftMs / 2) : undefined,
  };
}
