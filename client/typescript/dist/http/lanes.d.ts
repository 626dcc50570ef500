// Made by `make typescript` from d2f142e0896f6da8
export declare const TIMER_MAX_MS: number;
/**
 * Requests that share a lane. `ranks` need the agent's Redis, a `read` never does, and a `lookup` does
 * in some windows. A `range` may wait for its computation. A stream holds its place only while it opens.
 */
export type Kind = `${"read" | "ranks" | "lookup" | "write"}${"" | "After"}` | "range" | "rankedWrite" | "replicated" | "outbox" | "stream";
/** The places for attempts, and the calls that wait for one. */
export declare class Lane {
    #private;
    readonly placesMin: number;
    /** For how much of its own time the region has responded to none of the attempts. */
    silentMs: number;
    constructor(placesMin: number);
    /** Take a place, which the caller must `leave`. False at `givesUpAt`, or after `dismiss`. */
    enter(givesUpAt: number): Promise<boolean>;
    /** Free a place. */
    leave(): void;
    /** End every wait, so that the calls can choose another region. */
    dismiss(): void;
    get hasWaiters(): boolean;
    /** Note that an attempt has had no response for so much of the region's own time. */
    noteSilence(ownMs: number): void;
    /** Adjust the number of places. A slow region needs more for the same rate, so only errors remove any. */
    noteResponse(isBusy: boolean): void;
}
/** A client's lanes: one per region and kind of request. */
export declare class Lanes {
    #private;
    of(url: string, kind: Kind): Lane;
}
