// Made by `make typescript` from efc28b1339e707cf
import { type Id, type WithAnyIds, type WithIds } from "../ids.js";
import { type Imported, type Rows } from "../importing.js";
import type { After, Schemas, Score, Scored } from "../types.js";
import { LeagueMethods } from "./leagues.js";
/** The result of setting or removing a score. Pass it as `after` like any other write. */
export type Corrected<S = number> = Scored<Schemas["CorrectionAnswer"], S> & {
    region: string;
};
/** Corrections are ordered by `at`, then `key`. They are never queued in the outbox. */
export type Correction = WithAnyIds<CheckedCorrection>;
type CheckedCorrection = {
    window?: string;
    reason?: string;
    at?: number | string;
    key?: Id;
};
/** The result of retracting a result. Pass it as `after` like any other write. */
export type Retracted<S = number> = Scored<Schemas["RetractionAnswer"], S> & {
    region: string;
};
/** The result of a merge. Pass it as `after` like any other write. */
export type Merged = Schemas["MergeAnswer"] & {
    region: string;
};
export declare class CorrectionMethods extends LeagueMethods {
    private readonly lastCorrection;
    /** Remove a member's score from one window, or by default from all open windows. */
    removeScore<S = number>(board: string, member: Id, options?: CheckedCorrection): Promise<Corrected<S>>;
    /**
     * Set a score in one window. Requires the admin scope. `window` is required if the board has
     * several. The score keeps its `data` unless that is given; `null` removes it.
     */
    setScore<S = number>(board: string, member: Id, score: Score, options: CheckedCorrection & {
        reason: string;
        data?: unknown;
    }): Promise<Corrected<S>>;
    /**
     * Move a member's scores in open windows to another, such as a guest's to a user. Call it again
     * after an error; a repeat moves only what is new. `after` waits for the member's last write.
     */
    mergeMember(member: Id, options: {
        into: Id;
        boards?: readonly string[];
        dryRun?: boolean;
    } & After): Promise<Merged>;
    /** Permanently retract a result on a `results: "keep"` board. Requires the admin scope. */
    retractResult<S = number>(board: string, member: Id, key: Id): Promise<Retracted<S>>;
    /**
     * Import current scores into one window. Requires the admin scope. Rejected rows are returned in
     * `refused`. After an error, earlier rows may be stored; repeating an import counts each once.
     */
    importScores(board: string, rows: Rows<WithIds<Schemas["ImportedScore"]>>, { window, dryRun }?: {
        window?: string | undefined;
        dryRun?: boolean | undefined;
    }): Promise<Imported>;
    /** Like `importScores`, for dated results on `best`, `latest` and result-keeping boards. */
    importResults(board: string, rows: Rows<WithIds<Schemas["ImportedResult"]>>, { dryRun }?: {
        dryRun?: boolean | undefined;
    }): Promise<Imported>;
    /** Fix `at` and `key` for all retries. Keys increase, to order calls with an equal `at`. */
    protected identified(options: CheckedCorrection, defaultAt?: number): CheckedCorrection & {
        key: string;
    };
    private importer;
}
export {};
