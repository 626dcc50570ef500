// Made by `make typescript` from 770acbf51ff0f8c4
/** Requests that share a lane. A stream holds its place only while it opens. */
export type Kind = "read" | "write" | "readAfter" | "writeAfter" | "replicated" | "outbox" | "stream";
/** The places for attempts, and the calls that wait for one. */
export declare class Lane {
    #private;
    readonly placesMin: number;
    /** The time of the latest response. */
    respondedAt: number;
    constructor(placesMin: number);
    /** Take a place, which the caller must `leave`. False at `givesUpAt`, or after `dismiss`. */
    enter(givesUpAt: number): Promise<boolean>;
    /** Free a place. */
    leave(): void;
    /** End every wait, so that the calls can choose another region. */
    dismiss(): void;
    /** Whether calls are waiting, and there has been no response for so long. */
    isStalled(ms: number): boolean;
    /** Adjust the number of places to a response. */
    noteResponse(durationMs: number, isBusy: boolean): void;
}
/** A client's lanes: one per region and kind of request. */
export declare class Lanes {
    #private;
    of(url: string, kind: Kind): Lane;
}
