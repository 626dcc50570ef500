// Made by `make typescript` from c2801bd7c74ca1c3
/**
 * Tallyring client for Node and browsers, with the methods and retry rules of the Python client.
 * Response types are generated from the OpenAPI document (api.d.ts).
 */
import type { components } from "../api.js";
import type { OnRefused, Outbox, Tally } from "./delivery.js";
import { type Entry } from "./errors.js";
export type { OnRefused, Outbox, Tally } from "./delivery.js";
export { type Entry, OutboxFull, Refused, TallyringError, Unreachable } from "./errors.js";
type Schemas = components["schemas"];
/**
 * The result of a write. If `queued`, it is in the outbox and has no score or position yet.
 * `region` is the URL of the agent that accepted it; reads with `after` try it first.
 */
export type Written = Schemas["EntryAnswer"] & {
    position?: string;
    region?: string;
    queued?: boolean;
};
/** `includes_after` is false if waiting for the `after` write timed out. */
type Read = {
    includes_after: boolean;
};
export type Rank = Schemas["MemberAnswer"] & Read;
export type Page = Schemas["PageAnswer"] & Read;
export type Among = Schemas["AmongAnswer"] & Read;
export type Board = Schemas["BoardAnswer"];
export type Definition = Omit<Schemas["Definition"], "windows"> & {
    windows?: (string | Schemas["WindowSpec"])[];
};
/** Read options. Pass a write's result as `after` to read your own write. */
export type Reading = {
    window?: string;
    after?: Pick<Written, "position" | "region"> | string;
};
type Query = Record<string, string | number | undefined>;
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
};
/**
 * Tallyring client. `urls` lists agents, nearest first. The client fails over in this order and
 * returns to the first when it recovers.
 */
export declare class Client {
    #private;
    constructor(urls: string | string[], { token, timeoutMs, afterMs, outbox, onRefused }?: Settings);
    /** Add to a member's score on a `sum`, `mean` or `trend` board. */
    add(board: string, member: string, amount?: number, given?: Partial<Entry>): Promise<Written>;
    /** Report a member's result on a `best` or `latest` board. */
    score(board: string, member: string, score: number, given?: Partial<Entry>): Promise<Written>;
    /** Record a like on a `distinct` board, or a visit on a `unique` board. */
    like(board: string, member: string, actor: string): Promise<Written>;
    /** Remove a like. */
    unlike(board: string, member: string, actor: string): Promise<Written>;
    /** Add to a counter. */
    count(counter: string, amount?: number): Promise<Written>;
    /**
     * Write an entry. Its `at` and `key` are fixed before the first attempt; if you pass your own
     * `key`, pass the event time as `at` too. While the outbox is not empty, entries with an actor
     * are queued, to keep their order.
     */
    write(given: Entry): Promise<Written>;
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
    /** A member's rank, with `around` neighbors on each side. */
    rank(board: string, member: string, given?: Reading & {
        around?: number;
    }): Promise<Rank>;
    /** The best `limit` members, skipping the first `offset`. */
    top(board: string, given?: Reading & {
        limit?: number;
        offset?: number;
    }): Promise<Page>;
    /** Yield all pages, best first. A member whose score does not change appears once. */
    pages(board: string, given?: Reading & {
        limit?: number;
    }): AsyncGenerator<Page>;
    /** Yield the top page now and on every change, failing over between regions. */
    live(board: string, given?: Reading & {
        limit?: number;
    }): AsyncGenerator<Page>;
    /** Up to 5,000 members, ranked among themselves: friends, a clan. */
    among(board: string, members: string[], given?: Reading): Promise<Among>;
    /** A counter's value; 0 if it was never written. */
    counter(name: string, given?: Pick<Reading, "after">): Promise<number>;
    /** Yield the actors who like a member, in name order. `rank` returns their count as `score`. */
    likes(board: string, member: string, given?: Reading): AsyncGenerator<string>;
    /** Whether an actor likes a member. */
    isLiked(board: string, member: string, actor: string, given?: Reading): Promise<boolean>;
    /** Create a board or replace its definition. Repeating a definition has no effect. */
    define(board: string, definition: Definition): Promise<Board>;
    /** A board with its definition. */
    board(board: string): Promise<Board>;
    /**
     * Send any API request with retries and failover, and return the response JSON. Set `repeatable:
     * false` if it is unsafe to retry when the outcome is unknown.
     */
    request(method: string, where: string, options?: Options): Promise<any>;
}
