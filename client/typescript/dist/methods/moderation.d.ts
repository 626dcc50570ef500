// Made by `make typescript` from 4fcbd93a5e6b485f
import { type Id } from "../ids.js";
import type { Read, Reading, Schemas, Scored } from "../types.js";
import { CounterMethods } from "./counters.js";
export type Explanation<S = number> = Scored<Schemas["ExplainAnswer"], S>;
export type Jumps<S = number> = Scored<Schemas["JumpsAnswer"], S> & Read;
export type Outliers<S = number> = Scored<Schemas["OutliersAnswer"], S> & Read;
export type Ban = Schemas["BanAnswer"];
/** The result of setting or lifting a ban. Pass it as `after` like any other write. */
export type BanWritten = Ban & {
    region: string;
};
/** The result of `disqualify` or `reinstate`. If `certified`, the window needs a revision. */
export type Disqualified = Schemas["DisqualificationAnswer"] & {
    region: string;
};
export type ListedDisqualification = Schemas["ListedDisqualification"];
export type Erasure = Schemas["ErasureAnswer"];
/** Selects the ban on one board; by default the global ban. */
type OnBoard = {
    board?: string;
};
export declare class ModerationMethods extends CounterMethods {
    /** What a member's score consists of, or why it is not ranked. */
    explain<S = number>(board: string, member: Id, given?: Reading): Promise<Explanation<S>>;
    /** A page of the scores that are far better than the rest, best first. */
    outliers<S = number>(board: string, given?: Reading & {
        limit?: number;
        offset?: number;
        profiles?: boolean;
    }): Promise<Outliers<S>>;
    /** A page of the top 1,000 members that far exceed their own certified scores, or are new. */
    jumps<S = number>(board: string, given?: Reading & {
        /** The number of earlier windows; by default 8. */
        history?: number;
        /** The least improvement to flag; by default 200, or 25 if lower is better. */
        percent?: number;
        limit?: number;
        offset?: number;
        profiles?: boolean;
    }): Promise<Jumps<S>>;
    /** Hide a member on one board, or by default on all. Its scores are kept. */
    ban(member: Id, given?: OnBoard & Schemas["BanRequest"]): Promise<BanWritten>;
    /** Lift a member's ban on one board, or by default its global ban. */
    unban(member: Id, given?: OnBoard & {
        reason?: string;
    }): Promise<BanWritten>;
    /** A member's ban on one board, or by default its global ban. */
    banStatus(member: Id, given?: OnBoard): Promise<Ban>;
    /** Remove a member from one window, open or closed. A certified one needs `revise`. */
    disqualify(board: string, window: string, member: Id, { reason }?: {
        reason?: string;
    }): Promise<Disqualified>;
    /** Undo a disqualification, or admit a member whose ban has expired to the next revision. */
    reinstate(board: string, window: string, member: Id, { reason }?: {
        reason?: string;
    }): Promise<Disqualified>;
    /** Yield all disqualifications, or those of a member, a board or one of its windows. */
    disqualifications(given?: Reading & OnBoard & {
        member?: Id;
    }): AsyncGenerator<ListedDisqualification>;
    /** Erase a member in every region, and permanently block its name. */
    erase(member: Id): Promise<Erasure>;
    /** The progress of an erasure; null if the responding region knows of none. */
    erasure(member: Id): Promise<Erasure | null>;
}
export {};
