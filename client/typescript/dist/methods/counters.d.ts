// Made by `make typescript` from 5281b43071585914
import { type Id } from "../ids.js";
import type { After, Read, Reading, Schemas, Scored } from "../types.js";
import { type Correction, CorrectionMethods } from "./corrections.js";
export type Lookup<S = number> = Scored<Schemas["LookupAnswer"], S> & Read;
export type PeriodScore<S = number> = Scored<Schemas["PeriodScore"], S>;
export type ListedScore<S = number> = Scored<Schemas["ListedScore"], S>;
export type CounterValue = Schemas["CounterValue"];
/** The result of setting or deleting a counter. Pass it as `after` like any other write. */
export type CounterChange = Schemas["CounterChange"] & {
    region: string;
};
/**
 * `start` and `end` are inclusive: times, dates such as "2026-12-01" in the window's zone, or window
 * IDs. `limit` keeps only the last periods; by default 30 if there is no `start`, and at most 1,000.
 */
export type Periods = Reading & {
    start?: Bound;
    end?: Bound;
    limit?: number;
};
type Bound = Date | number | string;
type Ordered = Omit<Correction, "window">;
export declare class CounterMethods extends CorrectionMethods {
    /** Read a feed: the scores of up to 100 members, and whether `actor` likes each. */
    lookup<S = number>(board: string, members: Id[], given?: Reading & {
        actor?: Id | null | undefined;
    }): Promise<Lookup<S>>;
    /** A member's score in each period of a window such as "day", oldest first. */
    history<S = number>(board: string, member: Id, given?: Periods): Promise<PeriodScore<S>[]>;
    /**
     * Yield scores in name order. Unlike `pages`, this skips no member while scores change. With
     * `generation`, this also reads a board that was retired or reset, until it is deleted.
     */
    listScores<S = number>(board: string, given?: Reading & {
        prefix?: string;
        generation?: number;
    }): AsyncGenerator<ListedScore<S>>;
    /** The values of up to 100 counters, by name; 0 for one that was never written. */
    counters(names: Id[], given?: After): Promise<Record<string, number>>;
    /** Yield each counter that begins with `prefix`, in name order. */
    listCounters(prefix?: string, given?: After): AsyncGenerator<CounterValue>;
    /** Set a counter; concurrent increments are added. It is never queued in the outbox. */
    setCounter(name: Id, value: number, options?: Ordered): Promise<CounterChange>;
    /** Like `setCounter` with 0, and the counter is not listed until it counts again. */
    deleteCounter(name: Id, options?: Ordered): Promise<CounterChange>;
}
export {};
