// Made by `make typescript` from feb364e896f7826e
/**
 * Chooses `at` for the entries whose order matters. On a `latest` board the later `at` wins, and with
 * equal times the higher score, so two calls in one millisecond need different times.
 */
/** Bounds how early an entry can enter the next window. Agents reject a lead of more than a minute. */
const LEAD_MAX_MS = 1_000;
/** Remembers a member's last time only until the clock has passed it. */
export class DefaultTimes {
    #lastMs = new Map();
    #prunedAtMs = 0;
    get size() {
        return this.#lastMs.size;
    }
    /** The current time, or the millisecond after the member's last one if that is later. */
    next(board, member) {
        const nowMs = Date.now();
        this.#prune(nowMs);
        const name = nameOf(board, member);
        const lastMs = this.#lastMs.get(name) ?? -Infinity;
        const atMs = Math.min(Math.max(nowMs, lastMs + 1), nowMs + LEAD_MAX_MS);
        this.#lastMs.set(name, atMs);
        return atMs;
    }
    /** The current time, or the member's last one if that is later. A correction then overrides that entry. */
    current(board, member) {
        const nowMs = Date.now();
        const lastMs = this.#lastMs.get(nameOf(board, member)) ?? -Infinity;
        return Math.min(Math.max(nowMs, lastMs), nowMs + LEAD_MAX_MS);
    }
    #prune(nowMs) {
        if (nowMs === this.#prunedAtMs)
            return;
        this.#prunedAtMs = nowMs;
        for (const [name, lastMs] of this.#lastMs)
            if (lastMs < nowMs)
                this.#lastMs.delete(name);
    }
}
/** Shared by all clients of the process. */
export const defaultTimes = new DefaultTimes();
const nameOf = (board, member) => `${board}\n${member}`;
