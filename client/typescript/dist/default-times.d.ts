// Made by `make typescript` from c7d1ec1af8968c5e
/**
 * Chooses the default `at` of entries, by the rules of client/tallyring/default_times.py. On a `latest`
 * board the later `at` wins, and with equal times the higher score. Groups behave alike. So two calls
 * in one millisecond need different times.
 */
import type { Entry } from "./errors.js";
/** Remembers a member's last time only until the clock has passed it. */
export declare class DefaultTimes {
    #private;
    get size(): number;
    /** The time of a new entry. Only a score or a change of groups must be later than the last one. */
    next(entry: Entry): number;
    /** The time of a correction, which must override the member's last entry. */
    current(board: string, member: string): number;
}
/** Shared by all clients of the process. */
export declare const defaultTimes: DefaultTimes;
