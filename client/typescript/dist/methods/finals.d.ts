// Made by `make typescript` from 1c81a721673f1c12
/** Reads and revisions of certified final standings. */
import { type FinalResult, type Store } from "../consumer.js";
import { type Id } from "../ids.js";
import type { Schemas, Scored } from "../types.js";
import { ReadMethods } from "./reads.js";
export type FinalRank<S = number> = Scored<Schemas["FinalMemberAnswer"], S>;
export type FinalPage<S = number> = Scored<Schemas["FinalAnswer"], S>;
export type Final = Schemas["FeedFinal"];
export type Finals = Schemas["FinalsAnswer"];
export type LateChanges<S = number> = Scored<Schemas["LateAnswer"], S>;
export type Review = Schemas["ReviewAnswer"];
export type Revision<S = number> = Scored<Schemas["OverrideAnswer"], S>;
/** Selects a group and a version of final standings; by default all members and the current one. */
export type FinalReading = {
    group?: string;
    version?: number;
    generation?: number;
    profiles?: boolean;
};
export declare class FinalMethods extends ReadMethods {
    /** A member's certified rank, score and band. */
    finalRank<S = number>(board: string, window: string, member: Id, query?: FinalReading): Promise<FinalRank<S>>;
    /** A page of certified standings, overall or of a `group` such as `country:DE`. */
    finalTop<S = number>(board: string, window: string, given?: FinalReading & {
        limit?: number;
        offset?: number;
        /** Set each row's `merged`. This is slower, and meant for a review of the winners. */
        merges?: boolean;
    }): Promise<FinalPage<S>>;
    /** The certified and revised standings after a cursor. Deduplicate them by `id`. */
    finals(cursor?: string, given?: {
        board?: string;
        limit?: number;
    }): Promise<Finals>;
    /** Yield all pages of an item of the feed; throws `final_changed` if a region has other rows. */
    finalPages<S = number>(final: Final, { limit }?: {
        limit?: number | undefined;
    }): AsyncGenerator<FinalPage<S>>;
    /**
     * Yield each member's certified result once, and again after each revision. It ends at the end of
     * the feed; call it again later. Replaced and conflicting versions and nameless rows are skipped.
     *
     * `store` keeps the cursor and the results so far, under keys that start with `name`. A result is
     * finished when you request the next one. A run starts by repeating an unfinished result with the
     * same `key`, even if its version has been replaced. Run one consumer per `name` at a time.
     *
     * If standings were deleted before this consumer finished them, it throws `final_deleted` after
     * the last result. The error's `missed` lists them, and the next run continues.
     */
    finalResults<S = number>(store: Store, { board, name }?: {
        board?: string;
        name?: string;
    }): AsyncGenerator<FinalResult<S>>;
    /**
     * Start a version with late entries and disqualifications. It needs the admin scope. `without`
     * lists unreachable regions or agents that need not agree. `dryRun` only returns the `changes`.
     * `currentRules` applies the board's present ties, bands and groupings. With a dry run's
     * `changes.outcome` as `expect`, it throws `final_changed` if a dry run differs now.
     */
    revise<S = number>(board: string, window: string, given?: {
        reason?: string;
        without?: string[];
        dryRun?: boolean;
        currentRules?: boolean;
        expect?: string;
    }): Promise<Revision<S>>;
    /** The certified windows that are held for review or need a revision. */
    reviews(query?: {
        board?: string;
    }): Promise<Review[]>;
    /** Release a held window, or throw `final_changed` if `hash` is outdated. It needs the admin scope. */
    approve(board: string, window: string, hash: string, options?: {
        generation?: number;
        as_is?: boolean;
    }): Promise<Review>;
    /** The members whose score changed after certification, and those who are banned now. */
    lateChanges<S = number>(board: string, window: string, query?: {
        limit?: number;
        offset?: number;
        generation?: number;
    }): Promise<LateChanges<S>>;
}
