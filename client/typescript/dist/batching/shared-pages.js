// Made by `make typescript` from ba004d4acd53affa
/** Shares a top page between concurrent calls, and keeps it for calls with `maxAgeMs`. */
import { TallyringError, copyOf } from "../errors.js";
import { nowMs } from "../host/timer.js";
const JOIN_MS = 100; // the age up to which a request is shared; its deadline is that much earlier
const KEPT_MAX = 1_000; // pages
/** A client's top pages, by URL. Callers get copies of whatever another one can see. */
export class SharedPages {
    #requests = new Map();
    /** The oldest first. */
    #kept = new Map();
    /** A page that was requested less than `maxAgeMs` ago, or else a current one from `read`. */
    async get(url, read, maxAgeMs, mayShare) {
        const now = nowMs();
        const kept = this.#kept.get(url);
        if (kept && now - kept.requestedAt < maxAgeMs)
            return aged(kept.page, now - kept.receivedAt);
        let request = mayShare ? this.#requests.get(url) : undefined;
        if (request && now - request.beganAt < JOIN_MS) {
            request.isShared = true;
        }
        else {
            request = { beganAt: now, page: read(), isShared: false };
            if (mayShare)
                this.#requests.set(url, request);
        }
        try {
            const page = await request.page;
            if (maxAgeMs)
                this.#keep(url, { requestedAt: request.beganAt, receivedAt: nowMs(), page });
            return request.isShared || maxAgeMs ? copyJson(page) : page;
        }
        catch (error) {
            throw request.isShared && error instanceof TallyringError ? copyOf(error) : error;
        }
        finally {
            if (this.#requests.get(url) === request)
                this.#requests.delete(url);
        }
    }
    #keep(url, kept) {
        if (kept.requestedAt <= (this.#kept.get(url)?.requestedAt ?? -Infinity))
            return;
        this.#kept.delete(url);
        this.#kept.set(url, kept);
        if (this.#kept.size > KEPT_MAX)
            this.#kept.delete(this.#kept.keys().next().value);
    }
}
/** Copy a page that has been kept for `ageMs`. It may lack that much more of the recent writes. */
function aged(page, ageMs) {
    const copy = copyJson(page);
    if (typeof copy.max_lag_ms === "number")
        copy.max_lag_ms += Math.floor(ageMs);
    return copy;
}
/** A deep copy. `structuredClone` would cost more than parsing the response again. */
function copyJson(value) {
    if (typeof value !== "object" || value === null)
        return value;
    if (Array.isArray(value))
        return value.map(copyJson);
    const copy = { ...value };
    for (const name of Object.keys(copy))
        if (typeof copy[name] === "object")
            copy[name] = copyJson(copy[name]);
    return copy;
}
