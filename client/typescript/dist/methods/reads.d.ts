// Made by `make typescript` from ba9e3a8fc99f04d0
import { type Refused } from "../errors.js";
import { type Id, type WithAnyIds, type WithIds } from "../ids.js";
import type { After, Read, Reading, Schemas, Score, Scored } from "../types.js";
import type { FinalRank } from "./finals.js";
import { WriteMethods } from "./writes.js";
export type Rank<S = number> = Scored<Schemas["MemberAnswer"], S> & Read;
export type Page<S = number> = Scored<Schemas["PageAnswer"], S> & Read;
export type Among<S = number> = Scored<Schemas["AmongAnswer"], S> & Read;
/** One read of a batch: the rank of `member`, the ranks among `members`, or the top `limit`. */
export type ReadRequest = WithAnyIds<Schemas["Read"]>;
type CheckedRead = WithIds<Schemas["Read"]>;
export type ReadResult<S = number> = Page<S> | Rank<S> | Among<S> | FinalRank<S> | Refused;
/** The result of each read, by its fields. A read of unknown kind has any `ReadResult`. */
export type ReadResults<R extends ReadRequest[], S = number> = {
    [K in keyof R]: ResultOf<R[K], S> | Refused;
};
type ResultOf<R, S> = R extends {
    final: true;
} ? FinalRank<S> : R extends {
    members: Id[];
} ? Among<S> : R extends {
    member: Id;
} & Without<"final"> ? Rank<S> : unknown extends R[keyof R & "member"] ? ReadResult<S> : R extends Without<"member" | "members" | "final"> ? Page<S> : ReadResult<S>;
type Without<Field extends string> = {
    board: string;
} & {
    [F in Field]?: false | null;
};
/** Rejects misspelled fields, which TypeScript would accept in an inferred type. */
type KnownFields<R> = R & Record<Exclude<keyof R, keyof ReadRequest>, never>;
export type ScoreRank<S = number> = Scored<Schemas["ScoreRankAnswer"], S> & Read;
export type MemberRanks<S = number> = Scored<Schemas["MemberRanksAnswer"], S> & Read;
export type GroupSize = Schemas["GroupSize"];
export type StoredResult<S = number> = Scored<Schemas["ResultAnswer"], S>;
/** Open `region + url`, or use the agent's public address instead of `region`. */
export type LiveUrl = Schemas["LiveUrlAnswer"] & {
    region: string;
};
/** Options of reads that return rows. With `profiles`, each row has a `profile`, or null. */
export type ReadingRows = Reading & {
    profiles?: boolean;
};
/** `group` is `"country:DE"`, or for a member's rank just the grouping, such as `"league"`. */
export type ReadingGroup = ReadingRows & {
    group?: string;
};
/** `compare` adds `compared_rank`: from `"yesterday"`, or a certified window such as `"previous"`. */
export type Comparing = {
    compare?: string;
};
export type RankReading = ReadingGroup & Comparing & {
    /** The number of neighbors on each side. */
    around?: number;
    /** Add the member's rank in the previous window. */
    previous?: boolean;
    /** False allows an estimate far down a sharded board, and true forbids one. */
    exact?: boolean;
    /** False is faster: it omits `data` and rounds `reached_at`. */
    details?: boolean;
};
export declare class ReadMethods extends WriteMethods {
    /** A member's rank. Throws the code `not_ranked` if it has no score in the window. */
    rank<S = number>(board: string, member: Id, given?: RankReading): Promise<Rank<S>>;
    /** A member's scores and ranks on up to 100 boards with a name prefix. Pass `next` as `cursor` to continue. */
    memberRanks<S = number>(member: Id, given?: Reading & {
        prefix?: string;
        limit?: number;
        cursor?: string | null;
        exact?: boolean;
    }): Promise<MemberRanks<S>>;
    /** The rank that a score would have, without writing it. */
    rankOfScore<S = number>(board: string, score: Score, given?: Reading): Promise<ScoreRank<S>>;
    /**
     * The best `limit` members, skipping `offset`. `groupOf` selects a member's own `group`.
     *
     * `maxAgeMs` reuses a page that this client requested so recently. New scores and bans then appear
     * that much later. A call with `after` always sends a request.
     */
    top<S = number>(board: string, given?: ReadingGroup & Comparing & {
        limit?: number;
        offset?: number;
        groupOf?: Id;
        maxAgeMs?: number;
    }): Promise<Page<S>>;
    /** Yield all pages, best first. A member whose score does not change appears once. */
    pages<S = number>(board: string, given?: ReadingGroup & Comparing & {
        limit?: number;
    }): AsyncGenerator<Page<S>>;
    /** Yield the top page now and on every change, failing over between regions. */
    live<S = number>(board: string, given?: ReadingGroup & Comparing & {
        limit?: number;
    }): AsyncGenerator<Page<S>>;
    /** A short-lived URL of the `live` stream that a browser can open without a token. */
    liveUrl(board: string, given?: Omit<ReadingGroup, "after"> & Comparing & {
        limit?: number;
    }): Promise<LiveUrl>;
    /** Yield the groups of a grouping with their sizes, in the order of their values. */
    groups(board: string, grouping: string, given?: Reading): AsyncGenerator<GroupSize>;
    /** Up to 5,000 members, ranked among themselves: friends, a clan. */
    among<S = number>(board: string, members: Id[], given?: ReadingRows & Comparing): Promise<Among<S>>;
    /** Send up to 100 reads in one request. A read that fails is returned as its error. */
    read<S = number, R extends CheckedRead[] = CheckedRead[]>(reads: [...{
        [K in keyof R]: KnownFields<R[K]>;
    }], given?: Omit<ReadingRows, "window">): Promise<ReadResults<R, S> & ReadResult<S>[]>;
    /** The same, for reads whose kinds are not known at compile time. */
    read<S = number>(reads: CheckedRead[], given?: Omit<ReadingRows, "window">): Promise<ReadResult<S>[]>;
    /** A counter's value; 0 if it was never written. */
    counter(name: Id, given?: After): Promise<number>;
    /** Yield the actors who like a member, in name order. `rank` returns their count as `score`. */
    likes(board: string, member: Id, given?: Reading): AsyncGenerator<string>;
    /** Whether an actor likes a member. */
    isLiked(board: string, member: Id, actor: Id, given?: Reading): Promise<boolean>;
    /** Yield a member's results on a board with `results: "keep"`, in key order. */
    results<S = number>(board: string, member: Id, given?: Reading): AsyncGenerator<StoredResult<S>>;
}
export {};
