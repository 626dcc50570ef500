// Made by `make typescript` from 2029f2aba6c7e0f7
/** What all methods share: options, connections, the outbox and the client's lifetime. */
import { BatchedRanks } from "../batching/batched-ranks.js";
import { Sender } from "../batching/sender.js";
import { SharedPages } from "../batching/shared-pages.js";
import { type Rejection } from "../errors.js";
import type { Fetch } from "../http/fetch-http.js";
import { type Options, type Query, Transport } from "../http/transport.js";
import { type Id } from "../ids.js";
import { Delivery, type OnLate, type OnRefused } from "../outbox/delivery.js";
import { type Outbox } from "../outbox/outbox.js";
import type { Reading } from "../types.js";
export declare const PAGE = 1000;
/** Client options. */
export type Settings = {
    token?: string;
    /** The deadline for one call, including retries. */
    timeoutMs?: number;
    /** How long a rank read waits for its `after` write; see `includes_after`. */
    afterMs?: number;
    /** Queues writes while no region accepts them. Without it such writes throw. */
    outbox?: Outbox;
    /** Without it, a rejected entry stays in the outbox and `flush` throws. */
    onRefused?: OnRefused;
    /** A warning is always logged. A failed call is not repeated. */
    onLate?: OnLate;
    /**
     * If false, a write over its board's `rate` throws `rate_limited` at once, instead of waiting or
     * being queued. Entries that are already queued are still retried.
     */
    retryRateLimited?: boolean;
    /**
     * If true, concurrent writes and ranks leave in batches, and identical `top` calls share a request.
     * That is the default unless `fetch` is customized, because it may add each caller's headers.
     */
    merge?: boolean;
    /** Sends all requests. For a private CA, use `withCaFile` from tallyring-client/tls. */
    fetch?: Fetch;
};
/** The part of `Client` that is independent of the API's routes. */
export declare class BaseClient {
    private readonly delivery;
    protected readonly transport: Transport;
    protected readonly sender: Sender;
    /** Whether a call that begins now may share a request. */
    protected readonly mayMerge: () => boolean;
    protected readonly batchedRanks: BatchedRanks;
    protected readonly sharedPages: SharedPages;
    protected readonly hasOutbox: boolean;
    constructor(urls: string | string[], given?: Settings);
    /**
     * A view of this client whose reads count toward a player's limit. A read over the limit throws
     * `rate_limited` at once. The view shares this client's outbox, and closing it has no effect.
     * `player` is a non-empty string or an integer.
     */
    forPlayer(player: Id): this;
    /** Wait until the outbox is open, and throw if it is unusable. Sending starts without this. */
    start(): Promise<void>;
    /**
     * Send any API request with retries and failover, and return the response JSON. Set `repeatable:
     * false` if it is unsafe to retry when the outcome is unknown.
     */
    request(method: string, where: string, options?: Options): Promise<any>;
    /**
     * Wait until all tallied and queued entries have been sent. On a serverless host, call this in
     * every request that uses `tally` or `sendLater`.
     *
     * Throws `EntriesRejected` if some entries cannot count, and `onRefused` did not receive them. An
     * outbox keeps them, so every flush throws until `discardRejected` is called. Without an outbox,
     * only one flush reports them.
     */
    flush(timeoutMs?: number): Promise<void>;
    /** List the queued entries that cannot count, each with its error, oldest first. */
    rejected(): Promise<Rejection[]>;
    /** Remove the entries that `rejected` lists from the outbox, and return them. */
    discardRejected(): Promise<Rejection[]>;
    /**
     * Wait for the calls that have begun and flush, for about `timeoutMs` at most, then close. Unsent
     * entries stay in the outbox. Without one, they are passed to `onRefused`. This does not wait for
     * streams, or for the later pages of an iterator.
     */
    close(): Promise<void>;
    /** The delivery. Throws if the client is closed. */
    protected started(): Delivery;
    /** Send a repeatable request, and add the `region` that responded to its JSON. */
    protected requestWithRegion(method: string, where: string, options: Options): Promise<any>;
    /** Yield the items in `field` of every page, all from the first page's window. */
    protected itemsByCursor(where: string, field: string, given?: Reading, ranks?: boolean, filters?: object): AsyncGenerator<any>;
    /** Yield the items in `field` of every page of a list that reports its `total`. */
    protected itemsByOffset(where: string, field: string, query: Query): AsyncGenerator<any>;
}
/** The result of a request, or null if it is rejected with `code`. */
export declare function nullIf<T>(code: string, request: Promise<T>): Promise<T | null>;
