// Made by `make typescript` from 1c430d44cad9ba00
/** Decides where each attempt of a call goes, and when. */
import { type TallyringError } from "./errors.js";
export declare const ELSEWHERE_MS = 50;
/** For all waiting: the clock of `Date` may be set back meanwhile. */
export declare const nowMs: () => number;
export declare class Region {
    readonly url: string;
    readonly takesWrites: boolean;
    failures: number;
    failedAt: number;
    freeAt: number;
    /** Until then reads of ranks ask others first. */
    ranksAt: number;
    /** Until then it is not tried as an alternative. */
    alternativeAt: number;
    /** Calls prefer other regions until it responds. */
    needsProbe: boolean;
    /** Until then a probe may still be running. */
    probeAt: number;
    /** Reads and writes judge a region separately. */
    constructor(url: string, takesWrites?: boolean);
    /** Note that a try failed which began at `began`. Those that failed together count as one. */
    failed(began: number, timedOut: boolean): void;
    /** Whether it is held off because of a failure after `since`. */
    wasHeldOff(since: number): boolean;
    /** Let a call try it, after a probe. */
    reopen(): void;
    /** Note that it had no current ranks to offer. This does not hold it off. */
    noAlternative(timedOut: boolean): void;
}
/** Yield the regions that may have current ranks. Those that had none come last. */
export declare function alternatives(regions: Region[]): Generator<Region>;
/** Decides when a working stream looks for a better region. */
export declare class Moves {
    #private;
    readonly regions: Region[];
    constructor(regions: Region[]);
    /** The regions to check after a keep-alive: all others if stale, else nearer ones. */
    due(region: Region, isStale: boolean): Region[];
    /** Bar the target until its first keep-alive: it may serve pages, but reject streams. */
    begin(region: Region): void;
}
/** The tries of one call: see client/tallyring/regions.py, which decides in the same way. */
export declare class Call {
    #private;
    endsAt: number;
    repeatable: boolean;
    readonly waitMaxMs: number;
    readonly ranks: boolean;
    regions: Region[];
    /** Of the last try. */
    region: Region;
    /** Whether to wait for a rate limit, instead of throwing at once. */
    retryRateLimited: boolean;
    /**
     * The end of the call's time, in which it no longer waits in a queue. A try that began then would
     * probably be served too late, and waste the work.
     */
    readonly reserveMs: number;
    /**
     * `endsAt` and `repeatable` may be changed between tries. `ranks`: whether it reads ranks.
     * `first`: the URL of the preferred region.
     */
    constructor(regions: Region[], endsAt: number, repeatable?: boolean, waitMaxMs?: number, ranks?: boolean, first?: string);
    /** How much of this time a try may wait, so that others that can be asked have some, too. */
    shareMs(leftMs: number): number;
    /** How many regions, besides that of the last try, could take this call now. */
    othersAvailable(): number;
    /** How long it is until another region than that of the last try may be asked. */
    elsewhereMs(): number;
    /** Wait until the next try may begin; returns where. Throws the last error if time is up. */
    next(): Promise<Region>;
    /** Note that the try leaves, after any wait in a queue. */
    begin(): void;
    /** The regions that this call passed over and that are due for a probe, now reserved. */
    takeProbes(): Region[];
    /** Record an error without judging any region. Returns the error to throw for the call. */
    note(error: TallyringError): TallyringError;
    /** Whether a region has had enough of this call's time to be blamed for its timeout. */
    isFairTry(ownMs: number): boolean;
    /** Note why a try failed. Throws where another one would not help, or count twice. */
    failed(region: Region, error: TallyringError, timedOut?: boolean): void;
    /**
     * Forget refusals, for a request that asks for less. Regions that were given up come last: the
     * one of the last try too, if it was the only one.
     */
    beginAgain(): void;
    /** Note that a region answers, and which ones it did better than. */
    succeeded(region: Region): void;
}
