// Made by `make typescript` from b89d5cc9dbebdb43
/** Aborts `signal` after `limitMs` of the region's own time, or at `endsAt`. Always call `stop`. */
export declare class Timer {
    #private;
    readonly limitMs: number;
    readonly endsAt: number;
    /** Called with the region's own time so far, while the attempt continues. */
    readonly onStep?: ((ownMs: number) => void) | undefined;
    readonly signal: AbortSignal;
    constructor(limitMs: number, endsAt?: number, 
    /** Called with the region's own time so far, while the attempt continues. */
    onStep?: ((ownMs: number) => void) | undefined);
    /** How long the region has had so far. */
    get ownMs(): number;
    /** Whether the region has used up `limitMs`. */
    get isOverdue(): boolean;
    stop(): void;
}
