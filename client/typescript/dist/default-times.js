// Made by `make typescript` from c7d1ec1af8968c5e
const LEAD_MAX_MS = 10_000; // ahead of the clock; it orders the largest write, and agents allow a minute
/** Remembers a member's last time only until the clock has passed it. */
export class DefaultTimes {
    /** `groups` is JSON. */
    #last = new Map();
    #prunedAtMs = 0;
    get size() {
        return this.#last.size;
    }
    /** The time of a new entry. Only a score or a change of groups must be later than the last one. */
    next(entry) {
        const nowMs = Date.now();
        if (entry.score == null && entry.groups == null)
            return nowMs;
        this.#prune(nowMs);
        const name = nameOf(entry.board, entry.member);
        const groups = JSON.stringify(entry.groups);
        const last = this.#last.get(name);
        const stepMs = entry.score != null || groups !== last?.groups ? 1 : 0;
        const atMs = last ? limited(last.atMs + stepMs, nowMs) : nowMs;
        this.#last.set(name, { atMs, groups });
        return atMs;
    }
    /** The time of a correction, which must override the member's last entry. */
    current(board, member) {
        return limited(this.#last.get(nameOf(board, member))?.atMs ?? -Infinity, Date.now());
    }
    #prune(nowMs) {
        if (nowMs === this.#prunedAtMs)
            return;
        this.#prunedAtMs = nowMs;
        for (const [name, { atMs }] of this.#last)
            if (atMs < nowMs)
                this.#last.delete(name);
    }
}
/** Shared by all clients of the process. */
export const defaultTimes = new DefaultTimes();
const nameOf = (board, member) => `${board}\n${member}`;
const limited = (atMs, nowMs) => Math.min(Math.max(atMs, nowMs), nowMs + LEAD_MAX_MS);
