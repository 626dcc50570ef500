// Made by `make typescript` from feb364e896f7826e
/**
 * Chooses `at` for the entries whose order matters. On a `latest` board the later `at` wins, and with
 * equal times the higher score, so two calls in one millisecond need different times.
 */
/** Remembers a member's last time only until the clock has passed it. */
export declare class DefaultTimes {
    #private;
    get size(): number;
    /** The current time, or the millisecond after the member's last one if that is later. */
    next(board: string, member: string): number;
    /** The current time, or the member's last one if that is later. A correction then overrides that entry. */
    current(board: string, member: string): number;
}
/** Shared by all clients of the process. */
export declare const defaultTimes: DefaultTimes;
