// Made by `make typescript` from 35e399c264874432
/** Stops one request. An `AbortController` per request would cost more than the rest of a call. */
export class Abort {
    /** Why it was aborted, or undefined. */
    reason;
    #listener;
    get isAborted() {
        return this.reason !== undefined;
    }
    /** Replace the only listener. Throws the reason if it is too late to begin a request. */
    listen(listener) {
        if (this.isAborted)
            throw this.reason;
        this.#listener = listener;
    }
    abort(reason = new DOMException("the request was aborted", "AbortError")) {
        if (this.isAborted)
            return;
        this.reason = reason;
        this.#listener?.(reason);
    }
}
