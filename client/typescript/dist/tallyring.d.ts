// Made by `make typescript` from 71f294f5b10dc4ff
/**
 * Client of Tallyring for Node and browsers: the names, keys and tries of the Python client.
 * Answers are those of docs/api.md, as the agents' own OpenAPI document types them (api.d.ts).
 */
import type { components } from "../api.js";
import type { OnRefused, Outbox, Tally } from "./delivery.js";
import { type Entry } from "./errors.js";
export type { OnRefused, Outbox, Tally } from "./delivery.js";
export { type Entry, OutboxFull, Refused, TallyringError, Unreachable } from "./errors.js";
type Schemas = components["schemas"];
/**
 * `queued`: no region took it now. It waits in the outbox; there is no score and no position.
 * `region`: the URL of the agent that took it, which a read `after` it asks first.
 */
export type Written = Schemas["EntryAnswer"] & {
    position?: string;
    region?: string;
    queued?: boolean;
};
/** `includes_after` is false where a read `after` a write did not wait longer, and may lack it. */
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
/** What a read may be given. `after` is the answer to a write, which the read then includes. */
export type Reading = {
    window?: string;
    after?: Pick<Written, "position" | "region"> | string;
};
type Query = Record<string, string | number | undefined>;
type Options = {
    body?: unknown;
    query?: Query;
    repeatable?: boolean;
    /** Give up where no region can be tried sooner. */
    waitMaxMs?: number;
    timeoutMs?: number;
};
/** What a client may be given. */
export type Settings = {
    token?: string;
    /** How long a call may take, all tries together. */
    timeoutMs?: number;
    /** How long a read `after` a write waits for it. Then it answers without, and says so. */
    afterMs?: number;
    /** Keeps writes that no region takes now; they are sent later. Without it such writes throw. */
    outbox?: Outbox;
    /** By default the entry is logged. */
    onRefused?: OnRefused;
};
/**
 * A client of a ring. `urls` are the agents to call, the nearest region first; the others are
 * called where it fails, until it answers again.
 */
export declare class Client {
    #private;
    constructor(urls: string | string[], { token, timeoutMs, afterMs, outbox, onRefused }?: Settings);
    /** Add to a member's score on a `sum`, `mean` or `trend` board. */
    add(board: string, member: string, amount?: number, given?: Partial<Entry>): Promise<Written>;
    /** Report a member's result on a `best` or `latest` board. */
    score(board: string, member: string, score: number, given?: Partial<Entry>): Promise<Written>;
    /** Have an actor like a member of a `distinct` board, or visit one of a `unique` board. */
    like(board: string, member: string, actor: string): Promise<Written>;
    /** Take a like back. */
    unlike(board: string, member: string, actor: string): Promise<Written>;
    /** Add to a counter. */
    count(counter: string, amount?: number): Promise<Written>;
    /**
     * Write an entry, with its time and a key of its own from before the first try. While others wait
     * in `outbox`, one with an actor goes there, too: it might else overtake what the same actor did.
     */
    write(given: Entry): Promise<Written>;
    /** Put entries into the outbox, from which they are sent at once, many in a request. */
    sendLater(...entries: Entry[]): Promise<void>;
    /** Sums what is counted very often in memory; the sums are sent once a second. */
    get tally(): Tally;
    /** Wait until everything is sent that was tallied or put into the outbox. */
    flush(timeoutMs?: number): Promise<void>;
    /**
     * Flush for at most `timeoutMs`, and end. What was not sent stays in `outbox`; without one it is
     * handed to `onRefused`.
     */
    close(): Promise<void>;
    /** A member's rank, with `around` neighbors on each side. */
    rank(board: string, member: string, given?: Reading & {
        around?: number;
    }): Promise<Rank>;
    /** The best `limit` members behind the first `offset`. */
    top(board: string, given?: Reading & {
        limit?: number;
        offset?: number;
    }): Promise<Page>;
    /** All pages of a board, best first. Who stays in place meanwhile is met exactly once. */
    pages(board: string, given?: Reading & {
        limit?: number;
    }): AsyncGenerator<Page>;
    /** The top, now and whenever it changes. It goes on in another region where one fails. */
    live(board: string, given?: Reading & {
        limit?: number;
    }): AsyncGenerator<Page>;
    /** Up to 5,000 members, ranked among themselves: friends, a clan. */
    among(board: string, members: string[], given?: Reading): Promise<Among>;
    /** A counter's value; 0 if it was never written. */
    counter(name: string, given?: Pick<Reading, "after">): Promise<number>;
    /** Who likes a member of a `distinct` board, by name. How many: `rank(...)`. */
    likes(board: string, member: string, given?: Reading): AsyncGenerator<string>;
    /** Whether an actor likes a member. */
    isLiked(board: string, member: string, actor: string, given?: Reading): Promise<boolean>;
    /** Define a board, or change it. The same definition again changes nothing. */
    define(board: string, definition: Definition): Promise<Board>;
    /** A board with its definition. */
    board(board: string): Promise<Board>;
    /**
     * Send any other request of docs/api.md, in the same way; returns the answer's JSON.
     * `repeatable: false` is for what must not be carried out twice.
     */
    request(method: string, where: string, options?: Options): Promise<any>;
}
