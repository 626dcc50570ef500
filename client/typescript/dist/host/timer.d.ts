// Made by `make typescript` from 75dfba987f98ee78
/** Times one attempt without charging the region for this process's own delays; see timer.py. */
import { Abort } from "./abort.js";
/** A monotonic clock for all deadlines, since `Date` can be set back. */
export declare const nowMs: () => number;
export declare const sleep: (ms: number) => Promise<unknown>;
/** Aborts a request after `limitMs` of the region's own time, or at `endsAt`. Always call `stop`. */
export declare class Timer extends Abort {
    #private;
    readonly limitMs: number;
    readonly endsAt: number;
    /** Called with the region's own time so far, while the attempt continues. */
    readonly onStep?: ((ownMs: number) => void) | undefined;
    constructor(limitMs: number, endsAt?: number, 
    /** Called with the region's own time so far, while the attempt continues. */
    onStep?: ((ownMs: number) => void) | undefined);
    /** How long the region has had so far. */
    get ownMs(): number;
    /** Whether the region has used up `limitMs`. */
    get isOverdue(): boolean;
    stop(): void;
}
