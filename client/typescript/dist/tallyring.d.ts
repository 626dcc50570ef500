// Made by `make typescript` from 36a59f3989291ea3
/**
 * Tallyring client for Node and browsers, with the methods and retry rules of the Python client.
 * Response types are generated from the OpenAPI document (api.d.ts).
 */
import type { components } from "../api.js";
import type { OnRefused, Outbox, Tally } from "./delivery.js";
import { BadCertificate, Refused } from "./errors.js";
import type { Entry } from "./errors.js";
import { type Fetch } from "./http.js";
import { type Imported, type Rows } from "./importing.js";
import type { MemberProfile, Profile, ProfileWritten, ProfilesWritten } from "./profiles.js";
export type { OnRefused, Outbox, Tally } from "./delivery.js";
export { type Entry, OutboxFull, Refused, TallyringError, Unreachable } from "./errors.js";
export { BadCertificate, type Fetch, type Imported };
export type { MemberProfile, Profile, ProfileWritten, ProfilesWritten };
type Schemas = components["schemas"];
/** A number, or values by name on boards with `columns`. */
export type Score = number | Record<string, number>;
/** A response whose scores have type S: `top<{ points: number }>("league")` for columns. */
type Scored<T, S> = unknown extends T ? T : [Score] extends [T] ? S | Extract<T, null | undefined> : ScoredFields<T, S>;
type ScoredFields<T, S> = T extends object ? {
    [K in keyof T]: Scored<T[K], S>;
} : T;
/**
 * The result of a write. If `queued`, it is in the outbox and has no score or position yet.
 * `region` is the URL of the agent that accepted it; reads with `after` try it first.
 */
export type Written<S = number> = Scored<Schemas["EntryAnswer"], S> & {
    position?: string;
    region?: string;
    queued?: boolean;
};
/** `includes_after` is false if waiting for the `after` write timed out. */
type Read = {
    includes_after: boolean;
};
export type Rank<S = number> = Scored<Schemas["MemberAnswer"], S> & Read;
export type Page<S = number> = Scored<Schemas["PageAnswer"], S> & Read;
export type Among<S = number> = Scored<Schemas["AmongAnswer"], S> & Read;
/** One read of a batch: the rank of `member`, the ranks among `members`, or the top `limit`. */
export type ReadRequest = Schemas["Read"];
export type ReadResult<S = number> = Page<S> | Rank<S> | Among<S> | FinalRank<S> | Refused;
export type FinalRank<S = number> = Scored<Schemas["FinalMemberAnswer"], S>;
export type FinalPage<S = number> = Scored<Schemas["FinalAnswer"], S>;
export type Final = Schemas["FeedFinal"];
export type Finals = Schemas["FinalsAnswer"];
/** Selects a group and a version of final standings; by default all members and the current one. */
export type FinalReading = {
    group?: string;
    version?: number;
    generation?: number;
    profiles?: boolean;
};
export type Board<S = number> = Scored<Schemas["BoardAnswer"], S>;
export type Definition = Omit<Schemas["Definition"], "windows"> & {
    windows?: (string | Schemas["WindowSpec"])[];
};
/** Fields to change in a definition. `null` restores a default; `windows` replaces the list. */
export type BoardChanges = {
    [K in keyof Definition]?: Definition[K] | null;
};
export type ScoreRank<S = number> = Scored<Schemas["ScoreRankAnswer"], S> & Read;
/** The result of setting or removing a score. Pass it as `after` like any other write. */
export type Corrected<S = number> = Scored<Schemas["CorrectionAnswer"], S> & {
    region: string;
};
/** Corrections are ordered by `at`, then `key`. They are never queued in the outbox. */
export type Correction = {
    window?: string;
    reason?: string;
    at?: number | string;
    key?: string;
};
/** Read options. Pass a write's result as `after` to read your own write. */
export type Reading = {
    window?: string;
    after?: Pick<Written, "position" | "region"> | string;
};
/** Options of reads that return rows. With `profiles`, each row has a `profile`, or null. */
export type ReadingRows = Reading & {
    profiles?: boolean;
};
/** `group` is `"country:DE"`, or for a member's rank just the grouping, such as `"league"`. */
export type ReadingGroup = ReadingRows & {
    group?: string;
};
export type GroupSize = Schemas["GroupSize"];
/** Write options. With `ack: "replicated"`, a write waits for a second region and is never queued. */
export type Writing = {
    ack?: "local" | "replicated" | undefined;
};
type Query = Record<string, string | number | boolean | undefined>;
type Options = {
    body?: unknown;
    query?: Query;
    repeatable?: boolean;
    /** Fail instead of waiting longer than this between attempts. */
    waitMaxMs?: number;
    timeoutMs?: number;
};
/** Client options. */
export type Settings = {
    token?: string;
    /** The deadline for one call, including retries. */
    timeoutMs?: number;
    /** How long a rank read waits for its `after` write; see `includes_after`. */
    afterMs?: number;
    /** Queues writes while no region accepts them. Without it such writes throw. */
    outbox?: Outbox;
    /** By default the entry is logged. */
    onRefused?: OnRefused;
    /** Replaces the global `fetch`. For a private CA, use `withCaFile` from tallyring-client/tls. */
    fetch?: Fetch;
};
/**
 * Tallyring client. `urls` lists agents, nearest first. The client fails over in this order and
 * returns to the first when it recovers.
 */
export declare class Client {
    #private;
    constructor(urls: string | string[], { token, timeoutMs, afterMs, outbox, onRefused, fetch }?: Settings);
    /** Add to a member's score on a `sum`, `mean` or `trend` board. */
    add<S = number>(board: string, member: string, amount?: Score, { ack, ...given }?: Partial<Entry> & Writing): Promise<Written<S>>;
    /** Report a member's result on a `best` or `latest` board. */
    score<S = number>(board: string, member: string, score: Score, { ack, ...given }?: Partial<Entry> & Writing): Promise<Written<S>>;
    /** Record a like on a `distinct` board, or a visit on a `unique` board. */
    like(board: string, member: string, actor: string, options?: Writing): Promise<Written>;
    /** Remove a like. */
    unlike(board: string, member: string, actor: string, options?: Writing): Promise<Written>;
    /** Add to a counter. */
    count(counter: string, amount?: number, options?: Writing): Promise<Written>;
    /**
     * Write an entry. Its `at` and `key` are fixed before the first attempt; if you pass your own
     * `key`, pass the event time as `at` too. While the outbox is not empty, entries with an actor
     * are queued, to keep their order.
     */
    write<S = number>(given: Entry, { ack }?: Writing): Promise<Written<S>>;
    /** Remove a member's score from one window, or by default from all open windows. */
    removeScore<S = number>(board: string, member: string, options?: Correction): Promise<Corrected<S>>;
    /** Set a score in one window, or in all that contain `at`. Requires the admin scope. */
    setScore<S = number>(board: string, member: string, score: Score, options: Correction & {
        reason: string;
    }): Promise<Corrected<S>>;
    /**
     * Import current scores into one window. Requires the admin scope. Rejected rows are returned in
     * `refused`. After an error, earlier rows may be stored; repeating an import counts each once.
     */
    importScores(board: string, rows: Rows<Schemas["ImportedScore"]>, { window, dryRun }?: {
        window?: string | undefined;
        dryRun?: boolean | undefined;
    }): Promise<Imported>;
    /** Like `importScores`, for dated results on `best`, `latest` and result-keeping boards. */
    importResults(board: string, rows: Rows<Schemas["ImportedResult"]>, { dryRun }?: {
        dryRun?: boolean | undefined;
    }): Promise<Imported>;
    /** Replace a member's profile. The later write wins; it is never queued in the outbox. */
    setProfile(member: string, name: string, given?: {
        data?: unknown;
        at?: number | string;
    }): Promise<ProfileWritten>;
    /** Set any number of profiles, in batches. Rejected ones are returned in `refused`. */
    setProfiles(rows: Rows<MemberProfile>): Promise<ProfilesWritten>;
    /** Delete a member's profile and keep its scores. */
    deleteProfile(member: string, given?: {
        at?: number | string;
    }): Promise<ProfileWritten>;
    /** A member's profile; null if it has none. */
    profile(member: string, given?: Pick<Reading, "after">): Promise<Profile | null>;
    /** Queue entries in the outbox. They are sent in batches in the background. */
    sendLater(...entries: Entry[]): Promise<void>;
    /** Aggregates frequent increments in memory and sends them once per second. */
    get tally(): Tally;
    /** Wait until all tallied and queued entries have been sent. */
    flush(timeoutMs?: number): Promise<void>;
    /**
     * Flush for at most `timeoutMs`, then close. Unsent entries stay in the outbox. Without one, they
     * are passed to `onRefused`.
     */
    close(): Promise<void>;
    /** A member's rank, with `around` neighbors on each side. `details: false` omits `data`. */
    rank<S = number>(board: string, member: string, given?: ReadingGroup & {
        around?: number;
        details?: boolean;
    }): Promise<Rank<S>>;
    /** The rank that a score would have, without writing it. */
    rankOfScore<S = number>(board: string, score: Score, given?: Reading): Promise<ScoreRank<S>>;
    /** The best `limit` members, skipping the first `offset`. */
    top<S = number>(board: string, given?: ReadingGroup & {
        limit?: number;
        offset?: number;
    }): Promise<Page<S>>;
    /** Yield all pages, best first. A member whose score does not change appears once. */
    pages<S = number>(board: string, given?: ReadingGroup & {
        limit?: number;
    }): AsyncGenerator<Page<S>>;
    /** Yield the top page now and on every change, failing over between regions. */
    live<S = number>(board: string, given?: ReadingGroup & {
        limit?: number;
    }): AsyncGenerator<Page<S>>;
    /** Yield the groups of a grouping with their sizes, in the order of their values. */
    groups(board: string, grouping: string, given?: Reading): AsyncGenerator<GroupSize>;
    /** Up to 5,000 members, ranked among themselves: friends, a clan. */
    among<S = number>(board: string, members: string[], given?: ReadingRows): Promise<Among<S>>;
    /** Send up to 100 reads in one request. A read that fails is returned as its error. */
    read<S = number>(reads: ReadRequest[], given?: Pick<Reading, "after">): Promise<ReadResult<S>[]>;
    /** A member's certified rank, score and band. */
    finalRank<S = number>(board: string, window: string, member: string, query?: FinalReading): Promise<FinalRank<S>>;
    /** A page of certified standings, overall or of a `group` such as `country:DE`. */
    finalTop<S = number>(board: string, window: string, given?: FinalReading & {
        limit?: number;
        offset?: number;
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
    /** A counter's value; 0 if it was never written. */
    counter(name: string, given?: Pick<Reading, "after">): Promise<number>;
    /** Yield the actors who like a member, in name order. `rank` returns their count as `score`. */
    likes(board: string, member: string, given?: Reading): AsyncGenerator<string>;
    /** Whether an actor likes a member. */
    isLiked(board: string, member: string, actor: string, given?: Reading): Promise<boolean>;
    /** Create a board or replace its definition. Repeating a definition has no effect. */
    define<S = number>(board: string, definition: Definition): Promise<Board<S>>;
    /** Change only the named fields of a board's definition. */
    update<S = number>(board: string, changes: BoardChanges): Promise<Board<S>>;
    /** A board with its definition. */
    board<S = number>(board: string): Promise<Board<S>>;
    /**
     * Send any API request with retries and failover, and return the response JSON. Set `repeatable:
     * false` if it is unsafe to retry when the outcome is unknown.
     */
    request(method: string, where: string, options?: Options): Promise<any>;
}
