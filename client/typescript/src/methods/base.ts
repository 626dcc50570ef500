/** What all methods share: options, connections, the outbox and the client's lifetime. */
import { BatchedRanks } from "../batching/batched-ranks.js";
import { Sender } from "../batching/sender.js";
import { SharedPages } from "../batching/shared-pages.js";
import { EntriesRejected, Refused, type Rejection, TallyringError } from "../errors.js";
import { IS_REQUEST_SCOPED } from "../host/request-scope.js";
import { nowMs } from "../host/timer.js";
import type { Fetch } from "../http/fetch-http.js";
import { chooseHttp, isFetchCustomized } from "../http/http-choice.js";
import { type Options, type Query, Transport, isWrite } from "../http/transport.js";
import { type Id, withIds } from "../ids.js";
import { Delivery, type OnLate, type OnRefused } from "../outbox/delivery.js";
import { type Outbox, VolatileOutbox, withMarks } from "../outbox/outbox.js";
import { RequestDelivery } from "../outbox/request-delivery.js";
import type { Reading } from "../types.js";

export const PAGE = 1_000;
const CLOSE_GRACE_MS = 1_000; // lets a write that times out during `close` reach the outbox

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
export class BaseClient {
  private readonly delivery: Delivery;
  protected readonly transport: Transport;
  protected readonly sender: Sender;
  /** Whether a call that begins now may share a request. */
  protected readonly mayMerge: () => boolean;
  protected readonly batchedRanks: BatchedRanks;
  protected readonly sharedPages = new SharedPages();
  protected readonly hasOutbox: boolean;

  constructor(urls: string | string[], given: Settings = {}) {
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
    if (outbox) void this.delivery.start(); // an earlier process may have left entries
  }

  /**
   * A view of this client whose reads count toward a player's limit. A read over the limit throws
   * `rate_limited` at once. The view shares this client's outbox, and closing it has no effect.
   * `player` is a non-empty string or an integer.
   */
  forPlayer(player: Id): this {
    // A view inherits from this object, so the client's classes cannot have `#` members.
    const own = {
      transport: this.transport.forPlayer(player),
      mayMerge: () => false, // a request names only one player
      close: async () => {},
    };
    return Object.assign(Object.create(this), own);
  }

  /** Wait until the outbox is open, and throw if it is unusable. Sending starts without this. */
  async start(): Promise<void> {
    await this.started().outbox.size();
  }

  /**
   * Send any API request with retries and failover, and return the response JSON. Set `repeatable:
   * false` if it is unsafe to retry when the outcome is unknown.
   */
  request(method: string, where: string, options: Options = {}): Promise<any> {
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
  async flush(timeoutMs = Infinity): Promise<void> {
    await this.delivery.flush(timeoutMs);
    const rejected = await this.delivery.rejected({ discard: !this.hasOutbox });
    if (rejected.length) throw new EntriesRejected(rejected, this.hasOutbox);
  }

  /** List the queued entries that cannot count, each with its error, oldest first. */
  async rejected(): Promise<Rejection[]> {
    return this.started().rejected({ discard: false });
  }

  /** Remove the entries that `rejected` lists from the outbox, and return them. */
  async discardRejected(): Promise<Rejection[]> {
    return this.started().rejected({ discard: true });
  }

  /**
   * Wait for the calls that have begun and flush, for about `timeoutMs` at most, then close. Unsent
   * entries stay in the outbox. Without one, they are passed to `onRefused`. This does not wait for
   * streams, or for the later pages of an iterator.
   */
  async close(): Promise<void> {
    this.sender.release();
    this.batchedRanks.release();
    const { activeCalls, timeoutMs } = this.transport;
    const endsAt = nowMs() + timeoutMs;
    const flush = () => this.delivery.flush(Math.max(endsAt - nowMs(), 0)).catch(() => {});
    // The outbox does not wait for slow calls, and those may queue more entries for the last flush.
    if (activeCalls.count) await Promise.all([activeCalls.drain(timeoutMs + CLOSE_GRACE_MS), flush()]);
    await flush();
    await this.delivery.close(this.hasOutbox);
  }

  /** The delivery. Throws if the client is closed. */
  protected started(): Delivery {
    if (this.delivery.closed) throw new TallyringError("this client is closed");
    return this.delivery;
  }

  /** Send a repeatable request, and add the `region` that responded to its JSON. */
  protected async requestWithRegion(method: string, where: string, options: Options): Promise<any> {
    const call = this.transport.call({ writes: isWrite(method, where) });
    const response = await this.transport.activeCalls.track(() => this.transport.answer(call, method, where, options));
    return { ...response, region: call.region.url };
  }

  /** Yield the items in `field` of every page, all from the first page's window. */
  protected async *itemsByCursor(
    where: string,
    field: string,
    given: Reading = {},
    ranks = false,
    filters: object = {},
  ): AsyncGenerator<any> {
    let query: Query = { ...withIds(filters), window: given.window, limit: PAGE };
    for (;;) {
      const page = await this.transport.read(given, "GET", where, { query }, ranks);
      yield* page[field];
      if (page.next === null) return;
      query = { ...withIds(filters), window: page.window, limit: PAGE, cursor: page.next };
    }
  }

  /** Yield the items in `field` of every page of a list that reports its `total`. */
  protected async *itemsByOffset(where: string, field: string, query: Query): AsyncGenerator<any> {
    for (let offset = 0, total = 1; offset < total; offset += PAGE) {
      const page = await this.request("GET", where, { query: { ...query, limit: PAGE, offset } });
      yield* page[field];
      total = page.total;
    }
  }
}

/** The result of a request, or null if it is rejected with `code`. */
export async function nullIf<T>(code: string, request: Promise<T>): Promise<T | null> {
  try {
    return await request;
  } catch (error) {
    if (error instanceof Refused && error.code === code) return null;
    throw error;
  }
}
