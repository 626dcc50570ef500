// Made by `make typescript` from 92601987b91a79a3
/** Decides where each attempt of a call goes, and when. */
import { type TallyringError } from "./errors.js";
export declare const ELSEWHERE_MS = 50;
/** For all waiting: the clock of `Date` may be set back meanwhile. */
export declare const nowMs: () => number;
export declare class Region {
    readonly url: string;
    failures: number;
    failedAt: number;
    freeAt: number;
    /** Until then reads of ranks ask others first. */
    ranksAt: number;
    /** Until then it is not tried as an alternative. */
    alternativeAt: number;
    constructor(url: string);
    /** Note that it had no current ranks to offer. This does not affect other attempts. */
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
     * `endsAt` and `repeatable` may be changed between tries. `ranks`: whether it reads ranks.
     * `first`: the URL of the preferred region.
     */
    constructor(regions: Region[], endsAt: number, repeatable?: boolean, waitMaxMs?: number, ranks?: boolean, first?: string);
    /** How much of this time a try may wait, so that others that can be asked have some, too. */
    shareMs(leftMs: number): number;
    /** How long it is until another region than that of the last try may be asked. */
    elsewhereMs(): number;
    /** Wait until the next try may begin; returns where. Throws the last error if time is up. */
    next(): Promise<Region>;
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
