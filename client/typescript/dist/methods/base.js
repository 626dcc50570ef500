// Made by `make typescript` from 2029f2aba6c7e0f7
/** What all methods share: options, connections, the outbox and the client's lifetime. */
import { BatchedRanks } from "../batching/batched-ranks.js";
import { Sender } from "../batching/sender.js";
import { SharedPages } from "../batching/shared-pages.js";
import { EntriesRejected, Refused, TallyringError } from "../errors.js";
import { IS_REQUEST_SCOPED } from "../host/request-scope.js";
import { nowMs } from "../host/timer.js";
import { chooseHttp, isFetchCustomized } from "../http/http-choice.js";
import { Transport, isWrite } from "../http/transport.js";
import { withIds } from "../ids.js";
import { Delivery } from "../outbox/delivery.js";
import { VolatileOutbox, withMarks } from "../outbox/outbox.js";
import { RequestDelivery } from "../outbox/request-delivery.js";
export const PAGE = 1_000;
const CLOSE_GRACE_MS = 1_000; // lets a write that times out during `close` reach the outbox
/** The part of `Client` that is independent of the API's routes. */
export class BaseClient {
    delivery;
    transport;
    sender;
    /** Whether a call that begins now may share a request. */
    mayMerge;
    batchedRanks;
    sharedPages = new SharedPages();
    hasOutbox;
    constructor(urls, given = {}) {
        const { token, timeoutMs = 10_000, afterMs = 2_000, outbox, onRefused, fetch } = given;
        const settings = { token, timeoutMs, afterMs, http: chooseHttp(fetch) };
        this.transport = new Transport([urls].flat(), settings, () => this.started());
        // A host that drops one request's work would leave other requests' calls waiting forever.
        const merge = IS_REQUEST_SCOPED ? false : given.merge;
        this.mayMerge = () => merge ?? !isFetchCustomized(fetch);
        this.sender = new Sender(this.transport, this.mayMerge, given.retryRateLimited);
        this.batchedRanks = new BatchedRanks(this.transport);
        this.hasOutbox = outbox !== undefined;
        const send = this.sender.sendQueued.bind(this.sender);
        const HostDelivery = IS_REQUEST_SCOPED ? RequestDelivery : Delivery;
        this.delivery = new HostDelivery(withMarks(outbox ?? new VolatileOutbox()), send, onRefused, given.onLate);
        if (outbox)
            void this.delivery.start(); // an earlier process may have left entries
    }
    /**
     * A view of this client whose reads count toward a player's limit. A read over the limit throws
     * `rate_limited` at once. The view shares this client's outbox, and closing it has no effect.
     * `player` is a non-empty string or an integer.
     */
    forPlayer(player) {
        // A view inherits from this object, so the client's classes cannot have `#` members.
        const own = {
            transport: this.transport.forPlayer(player),
            mayMerge: () => false, // a request names only one player
            close: async () => { },
        };
        return Object.assign(Object.create(this), own);
    }
    /** Wait until the outbox is open, and throw if it is unusable. Sending starts without this. */
    async start() {
        await this.started().outbox.size();
    }
    /**
     * Send any API request with retries and failover, and return the response JSON. Set `repeatable:
     * false` if it is unsafe to retry when the outcome is unknown.
     */
    request(method, where, options = {}) {
        const call = this.transport.call({ ...options, writes: isWrite(method, where) });
        return this.transport.activeCalls.track(() => this.transport.answer(call, method, where, options));
    }
    /**
     * Wait until all tallied and queued entries have been sent. On a serverless host, call this in
     * every request that uses `tally` or `sendLater`.
     *
     * Throws `EntriesRejected` if some entries cannot count, and `onRefused` did not receive them. An
     * outbox keeps them, so every flush throws until `discardRejected` is called. Without an outbox,
     * only one flush reports them.
     */
    async flush(timeoutMs = Infinity) {
        await this.delivery.flush(timeoutMs);
        const rejected = await this.delivery.rejected({ discard: !this.hasOutbox });
        if (rejected.length)
            throw new EntriesRejected(rejected, this.hasOutbox);
    }
    /** List the queued entries that cannot count, each with its error, oldest first. */
    async rejected() {
        return this.started().rejected({ discard: false });
    }
    /** Remove the entries that `rejected` lists from the outbox, and return them. */
    async discardRejected() {
        return this.started().rejected({ discard: true });
    }
    /**
     * Wait for the calls that have begun and flush, for about `timeoutMs` at most, then close. Unsent
     * entries stay in the outbox. Without one, they are passed to `onRefused`. This does not wait for
     * streams, or for the later pages of an iterator.
     */
    async close() {
        this.sender.release();
        this.batchedRanks.release();
        const { activeCalls, timeoutMs } = this.transport;
        const endsAt = nowMs() + timeoutMs;
        const flush = () => this.delivery.flush(Math.max(endsAt - nowMs(), 0)).catch(() => { });
        // The outbox does not wait for slow calls, and those may queue more entries for the last flush.
        if (activeCalls.count)
            await Promise.all([activeCalls.drain(timeoutMs + CLOSE_GRACE_MS), flush()]);
        await flush();
        await this.delivery.close(this.hasOutbox);
    }
    /** The delivery. Throws if the client is closed. */
    started() {
        if (this.delivery.closed)
            throw new TallyringError("this client is closed");
        return this.delivery;
    }
    /** Send a repeatable request, and add the `region` that responded to its JSON. */
    async requestWithRegion(method, where, options) {
        const call = this.transport.call({ writes: isWrite(method, where) });
        const response = await this.transport.activeCalls.track(() => this.transport.answer(call, method, where, options));
        return { ...response, region: call.region.url };
    }
    /** Yield the items in `field` of every page, all from the first page's window. */
    async *itemsByCursor(where, field, given = {}, ranks = false, filters = {}) {
        let query = { ...withIds(filters), window: given.window, limit: PAGE };
        for (;;) {
            const page = await this.transport.read(given, "GET", where, { query }, ranks);
            yield* page[field];
            if (page.next === null)
                return;
            query = { ...withIds(filters), window: page.window, limit: PAGE, cursor: page.next };
        }
    }
    /** Yield the items in `field` of every page of a list that reports its `total`. */
    async *itemsByOffset(where, field, query) {
        for (let offset = 0, total = 1; offset < total; offset += PAGE) {
            const page = await this.request("GET", where, { query: { ...query, limit: PAGE, offset } });
            yield* page[field];
            total = page.total;
        }
    }
}
/** The result of a request, or null if it is rejected with `code`. */
export async function nullIf(code, request) {
    try {
        return await request;
    }
    catch (error) {
        if (error instanceof Refused && error.code === code)
            return null;
        throw error;
    }
}
