// Made by `make typescript` from 0320faad25c84aec
/** Decides where each attempt of a call goes, and when. */
import { Refused, type TallyringError } from "../errors.js";
export declare const ELSEWHERE_MS = 50;
/** Reads that may wait for the agent's Redis. Their failure says little about the region's other reads. */
export type RedisRead = "ranks" | "lookup" | "range";
export declare class Region {
    readonly url: string;
    readonly takesWrites: boolean;
    failures: number;
    failedAt: number;
    freeAt: number;
    /** If set, `freeAt` delays only these reads. */
    failedRead: RedisRead | undefined;
    /** Until then, rank reads prefer other regions. */
    ranksAt: number;
    /** Until then it is not tried as an alternative. */
    alternativeAt: number;
    /** Calls prefer other regions until it responds. */
    needsProbe: boolean;
    /** Until then a probe may still be running. */
    probeAt: number;
    /** Reads and writes judge a region separately. */
    constructor(url: string, takesWrites?: boolean);
    /** Record a failed attempt that started at `began`. Concurrent failures count as one. */
    failed(began: number, timedOut: boolean, read?: RedisRead): void;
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
/** The attempts of one call, by the rules of client/tallyring/_http/regions.py. */
export declare class Call {
    #private;
    endsAt: number;
    repeatable: boolean;
    private waitMaxMs;
    readonly ranks: boolean;
    regions: Region[];
    /** The region of the last attempt. */
    region: Region;
    /** Whether to wait for a rate limit, instead of throwing at once. */
    retryRateLimited: boolean;
    redisRead: RedisRead | undefined;
    /**
     * The end of the call's time, in which it no longer waits in a queue. An attempt that began then would
     * probably be served too late, and waste the work.
     */
    readonly reserveMs: number;
    /**
     * `endsAt` and `repeatable` may be changed between attempts. `ranks`: whether it reads ranks.
     * `first`: the URL of the preferred region.
     */
    constructor(regions: Region[], endsAt: number, repeatable?: boolean, waitMaxMs?: number, ranks?: boolean, first?: string);
    /** A call with the same options and deadline, which retries only after regional errors. */
    forBatch(): Call;
    /** Take over from a batch that included this call, and may have stored it. */
    continueAfter(batch: Call): void;
    /** Whether all failed attempts certainly stored nothing. */
    get isDefinite(): boolean;
    /** Whether the agent may have to compute a range first. */
    get readsRange(): boolean;
    /**
     * Exclude the last attempt's region, which lacks a board. False if it was the last one. The call no longer
     * pauses for the others: the name is as likely to be misspelled.
     */
    seekBoard(error: Refused): boolean;
    /** An attempt's share of the remaining time, which leaves as much for each other available region. */
    shareMs(leftMs: number): number;
    /** How many regions, besides the last attempt's, could take this call now. */
    othersAvailable(): number;
    /** The time until a region other than the last attempt's is available. */
    elsewhereMs(): number;
    /** Wait until the next attempt may begin, and return its region. Throws the last error if time is up. */
    next(): Promise<Region>;
    /** Note that the attempt starts, after any wait in a queue. */
    begin(): void;
    /** The regions that this call passed over and that are due for a probe, now reserved. */
    takeProbes(): Region[];
    /** Record an error without judging any region. Returns the error to throw for the call. */
    note(error: TallyringError): TallyringError;
    /** As `note`, for an attempt that had too little time. `rebuilding` says more than that. */
    noteDeadline(error: TallyringError): TallyringError;
    /** Whether a region has had enough of this call's time to be blamed for its timeout. */
    isFairTry(ownMs: number): boolean;
    /** Record why an attempt failed. Throws if a retry would not help, or could count twice. */
    failed(region: Region, error: TallyringError, timedOut?: boolean): void;
    /**
     * Forget rejections, before the read is repeated without `after`. Regions that were abandoned come
     * last. That includes the last attempt's region only if no other was tried.
     */
    beginAgain(): void;
    /** Record a success. For a while, rank reads avoid the regions that could not serve this call. */
    succeeded(region: Region): void;
}
