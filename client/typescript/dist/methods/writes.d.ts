// Made by `make typescript` from d1af24b85f3f8dd9
/** Writes of entries: immediate, queued and tallied. */
import { type WrittenEntries } from "../batching/sender.js";
import { type Ranking } from "../batching/write-ranks.js";
import { type Entry } from "../errors.js";
import { type Id, type WithIds } from "../ids.js";
import { type Tally } from "../outbox/delivery.js";
import type { After, Score, Written } from "../types.js";
import { BaseClient } from "./base.js";
/** With `ack: "replicated"`, a write waits for a second region and is never queued. */
export type Writing = {
    ack?: "local" | "replicated" | undefined;
};
type Timed = Writing & Pick<Entry, "at">;
type Liking = Timed & Ranking & {
    after?: After["after"] | null;
};
export declare class WriteMethods extends BaseClient {
    /** Add to a member's score on a `sum`, `mean` or `trend` board. */
    add<S = number>(board: string, member: Id, amount?: Score, { ack, rank, around, profiles, ...given }?: Partial<WithIds<Entry>> & Writing & Ranking): Promise<Written<S>>;
    /** Report a member's result on a `best` or `latest` board. */
    score<S = number>(board: string, member: Id, score: Score, { ack, rank, around, profiles, ...given }?: Partial<WithIds<Entry>> & Writing & Ranking): Promise<Written<S>>;
    /** Set a member's groups without giving it a score. */
    setGroups(board: string, member: Id, groups: Record<string, Id | null>, options?: Timed): Promise<Written>;
    /** Record a like on a `distinct` board, or a visit on a `unique` board. See `unlike`. */
    like(board: string, member: Id, actor: Id, options?: Liking): Promise<Written>;
    /**
     * Remove a like. Pass its result or position as `after`, since it may be from another region. The
     * write then waits for it and is never queued. It throws `too_stale` if no region has the like.
     */
    unlike(board: string, member: Id, actor: Id, options?: Liking): Promise<Written>;
    private writeAfter;
    /** Add to a counter. */
    count(counter: Id, amount?: number, options?: Timed & Ranking & {
        key?: Id | null;
    }): Promise<Written>;
    /**
     * Write an entry. Its `at` and `key` are fixed before the first attempt. With your own `key`, it
     * counts once within the board's `key_retention`. A like or unlike is queued behind any for the
     * same member and actor, to keep their order.
     */
    write<S = number>(entry: WithIds<Entry>, options?: Writing & Ranking): Promise<Written<S>>;
    /**
     * Write entries to any boards in one request. One member's entries are accepted or rejected
     * together, unless they are queued. Retry a failed write with `write(error.entries)`.
     */
    write<S = number>(entries: WithIds<Entry>[], options?: Writing & Ranking): Promise<WrittenEntries<S>>;
    private sendOrQueue;
    /** Queue entries in the outbox. They are sent in batches in the background. */
    sendLater(...entries: WithIds<Entry>[]): Promise<void>;
    /** Aggregates frequent increments in memory and sends them once per second. */
    get tally(): Tally;
}
export {};
