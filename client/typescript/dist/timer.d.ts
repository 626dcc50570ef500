// Made by `make typescript` from 022022965dd1a478
/** Aborts `signal` after `limitMs` of the region's own time, or at `endsAt`. Always call `stop`. */
export declare class Timer {
    #private;
    readonly limitMs: number;
    readonly endsAt: number;
    readonly signal: AbortSignal;
    constructor(limitMs: number, endsAt?: number);
    /** How long the region has had so far. */
    get ownMs(): number;
    /** Whether the region has used up `limitMs`. */
    get isOverdue(): boolean;
    stop(): void;
}
