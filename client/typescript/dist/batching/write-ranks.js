// Made by `make typescript` from 9f87a9c6d5d1596e
/** The ranks and neighbors that a write returns, by the rules of client/tallyring/_batching/write_ranks.py. */
import { invalid } from "../errors.js";
import { nowMs } from "../host/timer.js";
const AROUND_MAX = 100; // as in the HTTP API
// An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With less time left
// than this, a stored write could time out.
const PATIENT_MS = 1_000;
/** Validate these options of a write, and return their query; undefined if it requests no rank. */
export function rankingOf({ rank, around, profiles }) {
    if (rank != null && typeof rank !== "boolean" && !(typeof rank === "string" && rank)) {
        throw invalid("rank", "a boolean, or a window's name or ID", rank);
    }
    if (around != null && !(Number.isInteger(around) && around >= 0 && around <= AROUND_MAX)) {
        throw invalid("around", `an integer from 0 to ${AROUND_MAX}`, around);
    }
    if (profiles != null && typeof profiles !== "boolean")
        throw invalid("profiles", "a boolean", profiles);
    if (!(rank || around || profiles))
        return undefined;
    return {
        rank: "true",
        window: typeof rank === "string" ? rank : undefined,
        neighbors: around || undefined,
        profiles: profiles ? "true" : undefined,
    };
}
/** The query parameters of one attempt of a write, whose call ends at `endsAt`. */
export function rankQuery(ranking, endsAt) {
    if (!ranking)
        return {};
    const leftMs = Math.max(0, endsAt - nowMs());
    return { ...ranking, rank_wait_ms: leftMs < PATIENT_MS ? Math.floor(leftMs / 2) : undefined };
}
