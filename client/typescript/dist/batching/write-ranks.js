// Made by `make typescript` from 4fa6fc799965c7f1
/** The ranks that a write returns, by the rules of client/tallyring/_batching/write_ranks.py. */
import { invalid } from "../errors.js";
import { nowMs } from "../host/timer.js";
// An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With less time left
// than this, a stored write could time out.
const PATIENT_MS = 1_000;
/** Validate the `rank` option. */
export function rankOf({ rank }) {
    if (rank == null)
        return false;
    if (typeof rank === "boolean" || (typeof rank === "string" && rank))
        return rank;
    throw invalid("rank", "a boolean, or a window's name or ID", rank);
}
/** The query parameters of a write with this `rank` option, whose call ends at `endsAt`. */
export function rankQuery(rank, endsAt) {
    if (!rank)
        return {};
    const leftMs = Math.max(0, endsAt - nowMs());
    return {
        rank: "true",
        window: typeof rank === "string" ? rank : undefined,
        rank_wait_ms: leftMs < PATIENT_MS ? Math.floor(leftMs / 2) : undefined,
    };
}
