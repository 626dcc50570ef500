// Made by `make typescript` from 780678908671e572
/** Process IDs could not tell whether a holder lives: the first process of every container has 1. */
export declare class FileLock {
    #private;
    readonly path: string;
    constructor(path: string);
    /** Take the lock unless it has a live holder. Repeated calls take it over from a dead one. */
    tryAcquire(): Promise<boolean>;
    /** False also if this process stalled for so long that another took over. */
    isHeld(): Promise<boolean>;
    /** Whether any process has updated the lock recently. */
    isLive(): Promise<boolean>;
    release(): Promise<void>;
}
