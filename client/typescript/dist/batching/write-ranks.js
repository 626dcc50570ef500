// Made by `make typescript` from 9d22f6e4c2059b1c
/** The ranks that a write returns, by the rules of client/tallyring/_batching/write_ranks.py. */
import { TallyringError, invalid } from "../errors.js";
import { nowMs } from "../host/timer.js";
import { READS_PATH } from "../http/transport.js";
const READS_MAX = 100; // per request; an agent also ranks at most so many members of a write
// An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With a shorter
// timeout than this, a stored write could time out.
const TIMEOUT_MIN_MS = 1_000;
/** Validate the `rank` option. */
export function rankOf({ rank }) {
    if (rank == null)
        return false;
    if (typeof rank === "boolean" || (typeof rank === "string" && rank))
        return rank;
    throw invalid("rank", "a boolean, or a window's name or ID", rank);
}
/** Whether the write's own request can return the ranks. */
export function fitsInWrite(entries, timeoutMs) {
    return timeoutMs >= TIMEOUT_MIN_MS && entries.every(({ board }) => board === entries[0].board);
}
/** The query parameters of a write with this `rank` option. */
export function rankQuery(rank) {
    return rank ? { rank: "true", ...windowOf(rank) } : {};
}
/** Add to `written` the ranks that a read with its position returns within `afterMs`, and before `endsAt`. */
export async function addRanks(transport, written, entries, rank, endsAt) {
    const waitMs = Math.min(transport.afterMs, endsAt - nowMs());
    const reads = new Map(entries.map(({ board, member }) => [nameOf({ board, member }), { board, member, ...windowOf(rank) }]));
    if (written.queued || reads.size > READS_MAX || waitMs <= 0)
        return;
    const call = transport.call({ ranks: true, timeoutMs: waitMs }, written.region);
    const options = { body: { reads: [...reads.values()] }, query: { after: written.position } };
    let response;
    try {
        response = await transport.answer(call, "POST", READS_PATH, options);
    }
    catch (error) {
        if (error instanceof TallyringError)
            return;
        throw error;
    }
    const readByName = new Map([...reads.keys()].map((name, index) => [name, response.reads[index]]));
    for (const [index, outcome] of written.entries.entries()) {
        const read = readByName.get(nameOf(entries[index]));
        if (read?.rank !== undefined)
            outcome.rank = read.rank;
        if (read?.exact === false)
            outcome.exact = false;
    }
}
function nameOf({ board, member }) {
    return JSON.stringify([board, member]);
}
function windowOf(rank) {
    return typeof rank === "string" ? { window: rank } : {};
}
