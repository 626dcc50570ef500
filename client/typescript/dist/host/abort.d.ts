// Made by `make typescript` from 35e399c264874432
/** Stops one request. An `AbortController` per request would cost more than the rest of a call. */
export declare class Abort {
    #private;
    /** Why it was aborted, or undefined. */
    reason: unknown;
    get isAborted(): boolean;
    /** Replace the only listener. Throws the reason if it is too late to begin a request. */
    listen(listener: (reason: unknown) => void): void;
    abort(reason?: unknown): void;
}
