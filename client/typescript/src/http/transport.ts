/** Requests and live streams, with retries and failover between regions. */
import { Overloaded, Refused, TallyringError, Unreachable, late, passes, refusal } from "../errors.js";
import { Abort } from "../host/abort.js";
import { Timer, nowMs } from "../host/timer.js";
import type { Id } from "../ids.js";
import { isRange } from "../ranges.js";
import type { After, Reading, Schemas, Written } from "../types.js";
import { ActiveCalls } from "./active-calls.js";
import { addressOf, withCredentials } from "./credentials.js";
import { type Http, type Reply, errorOf, events, isSuccess, send, unreachable } from "./exchange.js";
import { type Kind, type Lane, Lanes } from "./lanes.js";
import { startProbes } from "./probes.js";
import { Call, ELSEWHERE_MS, Moves, type RedisRead, Region, alternatives } from "./regions.js";

export type Query = Record<string, string | number | boolean | undefined>;
export type Options = {
  body?: unknown;
  query?: Query;
  repeatable?: boolean;
  /** Fail instead of waiting longer than this between attempts. */
  waitMaxMs?: number;
  timeoutMs?: number;
};

const ANSWER_MS = 5_000; // the timeout of one attempt
const REPLICATED_MS = 7_000; // the same with `ack=replicated`, for which an agent waits 5 s by default
const STALLED_MS = 2_000; // after this long without a response, queued calls try another region
const ALTERNATIVE_MS = 1_500; // the timeout for current ranks when stale ones are already available
const SILENCE_MS = 12_000; // the timeout of a live stream, which reports its state every 5 s
const STALE_MS = 15_000; // how long a stream avoids a fallback region that had no ranks
/** Errors that may no longer apply once the `after` write arrives. */
export const MAY_CHANGE = ["not_ranked", "unknown_board", "unknown_window"];
export const READS_PATH = "/v1/ranks";
/** The routes whose reads wait for the agent's Redis. */
const REDIS_PATHS = /^\/v1\/(ranks|explain\/|boards\/[^/]+\/(entries|(rank|among|boards|jumps|outliers|groups\/[^/]+)$))/;
/** These need Redis only in computed windows, such as sliding ones. Counters have none. */
const LOOKUP_PATHS = /^\/v1\/boards\/(?!counters\/)[^/]+\/lookup$/;
const PLAYER = "Tallyring-Player";
const JSON_BODY = { "Content-Type": "application/json" };

/** Runs before each attempt, and throws to prevent it. */
export type Guard = () => Promise<void>;
type CallOptions = Options & { writes?: boolean; ranks?: boolean; retryRateLimited?: boolean };
/** A request that any region can serve. */
type Outgoing = {
  kind: Kind;
  where: string;
  send: (region: Region, abort: Abort) => Promise<Reply>;
};
/** A complete response: its JSON, or its error. */
type Outcome = { status: number; isStale: boolean; answer?: any; error?: TallyringError };
type Settings = {
  token?: string | undefined;
  timeoutMs: number;
  afterMs: number;
  http: Http;
};

/** The agents of all regions. `checkOpen` runs before each attempt, and throws to prevent it. */
export class Transport {
  #regions: Region[];
  // A region whose disk stalls still serves reads, which must not end the writes' back-off.
  #writeRegions: Region[];
  #lanes = new Lanes();
  /** Every public method except streams must be tracked here before its first `await`. */
  activeCalls = new ActiveCalls();
  #headers: Record<string, string>;
  readonly timeoutMs: number;
  readonly afterMs: number;
  readonly #http: Http;
  readonly #checkOpen: () => void;

  constructor(urls: string[], settings: Settings, checkOpen: () => void) {
    const { token, timeoutMs, afterMs, http } = settings;
    const addresses = urls.map(addressOf);
    this.#regions = addresses.map(({ url }) => new Region(url));
    this.#writeRegions = this.#regions.map(({ url }) => new Region(url, true));
    if (!this.#regions.length) throw new TypeError("at least one agent URL is required");
    // A token that was read from a file may end with a newline.
    this.#headers = token === undefined ? {} : { Authorization: `Bearer ${token}`.trim() };
    this.timeoutMs = timeoutMs;
    this.#http = withCredentials(http, addresses);
    this.afterMs = afterMs;
    this.#checkOpen = checkOpen;
  }

  /** A transport with the same regions, whose requests name a player. */
  forPlayer(player: Id): Transport {
    if (!(typeof player === "string" || typeof player === "bigint" || Number.isSafeInteger(player))) {
      throw new TypeError(`player: expected a string or an integer, got ${String(player)}`);
    }
    if (player === "") throw new TypeError("player: must not be empty");
    const urls = this.#regions.map((region) => region.url);
    const settings = { timeoutMs: this.timeoutMs, afterMs: this.afterMs, http: this.#http };
    const transport = new Transport(urls, settings, this.#checkOpen);
    transport.#regions = this.#regions;
    transport.#writeRegions = this.#writeRegions;
    transport.#lanes = this.#lanes;
    transport.activeCalls = this.activeCalls;
    transport.#headers = { ...this.#headers, [PLAYER]: encodeURIComponent(String(player)) };
    return transport;
  }

  /** Retrying would keep a flooding player's requests waiting in the backend. */
  #isPlayersLimit(error: unknown): boolean {
    return PLAYER in this.#headers && error instanceof Refused && error.code === "rate_limited";
  }

  /** Begin a call. `first` is the URL of the preferred region. */
  call(options: CallOptions = {}, first?: string): Call {
    const { timeoutMs = this.timeoutMs, repeatable, waitMaxMs, retryRateLimited = true } = options;
    const regions = options.writes ? this.#writeRegions : this.#regions;
    const call = new Call(regions, nowMs() + timeoutMs, repeatable, waitMaxMs, options.ranks, first);
    return Object.assign(call, { retryRateLimited });
  }

  /** Retry until a request succeeds, and return the response JSON. */
  async answer(
    call: Call,
    method: string,
    where: string,
    options: Options & { kind?: Kind },
    guard?: Guard,
  ): Promise<any> {
    const headers = Object.assign({}, this.#headers, options.body === undefined ? undefined : JSON_BODY);
    const body = options.body === undefined ? null : JSON.stringify(options.body);
    const query = options.query ?? {};
    const target = where + search(query);
    const onRepeat = (cause: Error) => call.note(unreachable(call.region.url, cause));
    const message = { method: method.toUpperCase(), headers, body, repeatable: call.repeatable, onRepeat };
    call.redisRead = redisReadOf(method, where, query, options.body);
    const request: Outgoing = {
      kind: options.kind ?? kindOf(method, where, query, call.redisRead),
      where,
      send: ({ url }, abort) => send(this.#http, url + target, message, abort),
    };
    for (;;) {
      const lane = await this.#takePlace(call, request.kind);
      const { region } = call;
      let outcome: Outcome | undefined;
      try {
        if (guard) await guard();
        this.#checkOpen();
        outcome = await attempt(call, lane, request, query.after !== undefined);
      } finally {
        lane.leave();
      }
      if (!outcome) continue;
      let { answer, error } = outcome;
      // A stale 404 may be about a member or board that other regions have by now.
      if (call.ranks && outcome.isStale && (!error || outcome.status === 404)) {
        const others = this.#regions.filter((each) => each !== region);
        const current = await this.#readCurrent(call, others, request);
        if (current?.error) error = current.error;
        else if (current) return withFallback(where, current.answer, answer);
      }
      if (!error) {
        call.succeeded(region);
        return answer;
      }
      call.failed(region, error);
      if (this.#isPlayersLimit(error)) throw error;
    }
  }

  /** Choose `call.region`, and wait for a place in its lane, which the caller must leave. */
  async #takePlace(call: Call, kind: Kind): Promise<Lane> {
    for (;;) {
      const region = await call.next();
      this.#checkOpen();
      startProbes(this.#http, call);
      const lane = this.#lanes.of(region.url, kind);
      const queuedAt = nowMs();
      const givesUpAt = call.endsAt - call.reserveMs;
      if (await lane.enter(givesUpAt)) {
        if (!region.wasHeldOff(queuedAt)) {
          call.begin();
          return lane;
        }
        lane.leave();
      } else if (nowMs() >= givesUpAt) {
        const isSilent = lane.silentMs >= STALLED_MS || call.isFairTry(lane.silentMs);
        const isResponding = !region.needsProbe && !isSilent;
        const error = isResponding
          ? new Overloaded(`this client is overloaded: the call timed out in its queue for ${region.url}`)
          : new Unreachable(`${region.url} did not respond to earlier requests`);
        error.definite = true;
        throw call.note(error);
      }
    }
  }

  /** Try each region briefly. Returns the first current one, and its JSON or `not_ranked`. */
  async #readCurrent(
    call: Call,
    regions: Region[],
    request: Outgoing,
  ): Promise<(Outcome & { region: Region }) | undefined> {
    startProbes(this.#http, call); // a client that only follows streams starts no other calls
    for (const region of alternatives(regions)) {
      const outcome = await this.#tryAlternative(call, region, request);
      if (!outcome) continue;
      if (outcome.isStale || outcome.status >= 500) {
        region.noAlternative(false);
        continue;
      }
      region.alternativeAt = -Infinity;
      if (outcome.error && (outcome.error as Refused).code !== "not_ranked") continue;
      call.succeeded(region);
      return { ...outcome, region };
    }
    return undefined;
  }

  async #tryAlternative(call: Call, region: Region, request: Outgoing): Promise<Outcome | undefined> {
    const lane = this.#lanes.of(region.url, request.kind);
    if (!(await lane.enter(call.endsAt - call.reserveMs))) return undefined;
    const timer = new Timer(ALTERNATIVE_MS, call.endsAt);
    try {
      if (region.needsProbe) return undefined; // it failed while this call waited
      return await exchange(lane, region, request, timer);
    } catch {
      if (!timer.isAborted) region.noAlternative(false);
      else if (timer.isOverdue || call.isFairTry(timer.ownMs)) region.noAlternative(!call.readsRange);
      return undefined;
    } finally {
      timer.stop();
      lane.leave();
    }
  }

  /** Read, after a write if one is given. If that does not arrive, reads of `ranks` continue without it. */
  read(given: After, method: string, where: string, options: Options, ranks = true): Promise<any> {
    return this.activeCalls.track(() => this.#read(given, method, where, options, ranks));
  }

  async #read({ after }: After, method: string, where: string, options: Options, ranks: boolean): Promise<any> {
    const { position, region } = sought(after);
    const call = this.call({ ranks }, region);
    const { endsAt } = call;
    if (position !== undefined) {
      if (ranks) call.endsAt = nowMs() + Math.min(this.afterMs, this.timeoutMs / 2);
      try {
        const query = { ...options.query, after: position };
        const answer = await this.answer(call, method, where, { ...options, query });
        return Object.assign({}, answer, { includes_after: true });
      } catch (error) {
        if (!passes(error) || this.#isPlayersLimit(error)) throw error;
        // Callers of a read with `after` expect `too_stale` whenever it does not succeed in time.
        if (error instanceof Overloaded && !ranks)
          throw new Refused({ code: "too_stale", detail: error.message, definite: true }, 503, 1_000);
        call.endsAt = endsAt;
        call.beginAgain();
      }
    }
    if (after !== undefined && !ranks) throw late();
    try {
      const answer = await this.answer(call, method, where, options);
      return Object.assign({}, answer, { includes_after: after === undefined });
    } catch (error) {
      const mayChange = error instanceof Refused && MAY_CHANGE.includes(error.code);
      throw after !== undefined && mayChange ? late() : error;
    }
  }

  /** Yield each `top` event of a live stream, once it includes `write` or `afterMs` has passed. */
  async *stream(where: string, query: Query, write: Reading["after"]): AsyncGenerator<any> {
    const { position, region: first } = sought(write);
    const moves = new Moves(this.#regions);
    const pagePath = where.replace(/live$/, "entries"); // shows whether a move would help
    const { [PLAYER]: _, ...pageHeaders } = this.#headers;
    let call = this.call({ timeoutMs: Infinity, ranks: true }, first);
    let lateAt = nowMs() + this.afterMs;
    let newest = "";
    for (;;) {
      const lane = await this.#takePlace(call, "stream");
      const { region } = call;
      const silence = new Abort();
      const leftMs = lateAt - nowMs();
      const after = leftMs > 0 ? position : undefined;
      call.redisRead = redisReadOf("GET", pagePath, query);
      const pageRequest: Outgoing = {
        kind: kindOf("GET", pagePath, { after }, call.redisRead),
        where: pagePath,
        send: ({ url }, abort) => this.#get(url + pagePath + search({ ...query, after }), pageHeaders, abort),
      };
      let better: Region | undefined;
      let timer: ReturnType<typeof setTimeout> | undefined;
      const waitAtMost = (ms: number): void => {
        clearTimeout(timer);
        timer = setTimeout(() => silence.abort(), Math.min(ms, SILENCE_MS));
      };
      const openingMs = after === undefined ? SILENCE_MS : call.shareMs(leftMs);
      const opening = new Timer(openingMs, Infinity, (ownMs) => divertIfStalled(call, lane, ownMs));
      opening.listen(() => silence.abort());
      let failure: TallyringError = new Unreachable(`${region.url} closed the stream`);
      let lacks: Refused | undefined; // why it has no ranks
      try {
        let reply: Reply;
        try {
          const url = region.url + where + search({ ...query, after });
          const headers = { ...this.#headers, ...(newest && { "Last-Event-ID": newest }) };
          reply = await this.#get(url, headers, silence);
        } finally {
          opening.stop();
          lane.leave();
        }
        waitAtMost(isSuccess(reply) ? SILENCE_MS : ANSWER_MS);
        if (!isSuccess(reply)) throw await errorOf(reply);
        for await (const event of events(reply.chunks())) {
          clearTimeout(timer);
          if (["current", "stale"].includes(event.comment)) {
            const regions = moves.due(region, event.comment === "stale");
            better = (await this.#readCurrent(call, regions, pageRequest))?.region;
            if (better) break;
          } else if (event.name === "top") {
            lacks = undefined;
            newest = event.id;
            call.succeeded(region);
            const included = write === undefined || after !== undefined;
            yield { ...JSON.parse(event.data), includes_after: included };
          } else if (event.name === "end") {
            throw refusal(JSON.parse(event.data));
          } else if (event.name === "stale") {
            const problem: Schemas["Problem"] = JSON.parse(event.data);
            // If no other region has ranks either, the stream returns to its home region at once.
            const pauseMs = region === this.#regions[0] ? ELSEWHERE_MS : STALE_MS;
            lacks = new Refused(problem, problem.status, pauseMs);
          }
          waitAtMost(lacks ? call.elsewhereMs() : SILENCE_MS);
        }
      } catch (error) {
        const broken = silence.isAborted ? (lacks ?? late()) : unreachable(region.url, error);
        failure = error instanceof TallyringError ? error : broken;
      } finally {
        clearTimeout(timer);
        silence.abort();
      }
      if (better) {
        moves.begin(better);
        call = this.call({ timeoutMs: Infinity, ranks: true }, better.url);
        if (after !== undefined) lateAt = nowMs() + this.afterMs;
      } else call.failed(region, failure);
    }
  }

  #get(url: string, headers: Record<string, string>, abort: Abort): Promise<Reply> {
    return send(this.#http, url, { method: "GET", headers, body: null, repeatable: true }, abort);
  }
}

/** Send to `call.region`. If it does not respond, note that in `call` and return undefined. */
async function attempt(
  call: Call,
  lane: Lane,
  request: Outgoing,
  waitsForWrite: boolean,
): Promise<Outcome | undefined> {
  const { region } = call;
  const answerMs = request.kind === "replicated" ? REPLICATED_MS : ANSWER_MS;
  const shareMs = waitsForWrite ? call.shareMs(call.endsAt - nowMs()) : Infinity;
  const timer = new Timer(Math.min(answerMs, shareMs), call.endsAt, (ownMs) => divertIfStalled(call, lane, ownMs));
  try {
    return await exchange(lane, region, request, timer);
  } catch (cause) {
    const error = unreachable(region.url, cause);
    if (!timer.isAborted) call.failed(region, error);
    else if (timer.isOverdue && answerMs <= shareMs) call.failed(region, error, true);
    else if (waitsForWrite) call.failed(region, late()); // the region may be healthy
    else if (call.isFairTry(timer.ownMs)) call.failed(region, error);
    else throw call.noteDeadline(error);
    return undefined;
  } finally {
    timer.stop();
  }
}

/** Do not let a queue grow until the attempts at its head time out. */
function divertIfStalled(call: Call, lane: Lane, ownMs: number): void {
  lane.noteSilence(ownMs);
  const isStalled = lane.hasWaiters && Math.min(ownMs, lane.silentMs) >= STALLED_MS;
  if (isStalled && !call.readsRange && call.othersAvailable()) {
    call.region.needsProbe = true;
    lane.dismiss();
  }
}

/** Send a request, read its whole response, and report it to the lane. */
async function exchange(
  lane: Lane,
  region: Region,
  request: Outgoing,
  abort: Abort,
): Promise<Outcome> {
  const reply = await request.send(region, abort);
  const { status } = reply;
  const outcome: Outcome = { status, isStale: reply.header("tallyring-stale") === "true" };
  if (isSuccess(reply)) outcome.answer = await reply.json();
  else outcome.error = await errorOf(reply);
  lane.noteResponse(status >= 500);
  // If every read of a batch failed temporarily, another region may serve it.
  const reads = isSuccess(reply) && request.where === READS_PATH ? outcome.answer.reads : undefined;
  if (reads?.every((read: any) => read.status >= 500))
    return { status, isStale: outcome.isStale, error: refusal(reads[0]) };
  return outcome;
}

function kindOf(method: string, where: string, query: Query, redisRead: RedisRead | undefined): Kind {
  if (redisRead === "range") return "range";
  if (query.ack === "replicated") return "replicated";
  if (query.rank !== undefined) return "rankedWrite";
  const suffix = query.after === undefined ? "" : "After";
  if (isWrite(method, where)) return `write${suffix}`;
  return `${redisRead ?? "read"}${suffix}`;
}

function redisReadOf(method: string, where: string, query: Query, body?: any): RedisRead | undefined {
  if (isWrite(method, where)) return undefined;
  const reads: Query[] = where === READS_PATH && Array.isArray(body?.reads) ? body.reads : [];
  if ([query, ...reads].some((read) => isRange(read?.window))) return "range";
  if (REDIS_PATHS.test(where)) return "ranks";
  return LOOKUP_PATHS.test(where) ? "lookup" : undefined;
}

/** A current response, in which the failed reads of a batch keep their stale results. */
function withFallback(where: string, current: any, stale: any): any {
  if (where !== READS_PATH || !stale) return current;
  const reads = current.reads.map((read: any, index: number) =>
    read.code && read.code !== "not_ranked" ? stale.reads[index] : read,
  );
  return { ...current, reads };
}

/** The path of a resource, with each part escaped. */
export function path(...parts: string[]): string {
  // URL parsing removes such a segment, so the request would address another resource.
  if (parts.some((part) => /^\.{0,2}$/.test(part))) {
    const detail = 'a name in a path must not be empty, "." or ".."';
    throw new Refused({ code: "malformed", detail, definite: true }, 400, 0);
  }
  return "/v1/" + parts.map(encodeURIComponent).join("/");
}

/** Whether a request needs the agent's disk. */
export function isWrite(method: string, where: string): boolean {
  return method !== "GET" && !(method === "POST" && /\/(v1\/ranks|among|lookup|live)$/.test(where));
}

/** The query string, with its `?`. Undefined values are omitted. */
export function search(query: Query): string {
  let parameters: URLSearchParams | undefined;
  for (const name of Object.keys(query)) {
    const value = query[name];
    if (value !== undefined) (parameters ??= new URLSearchParams()).append(name, String(value));
  }
  return parameters ? `?${parameters}` : "";
}

/** The write that a read is to include, and the region that accepted it. */
export function sought(after: Reading["after"] = {}): Pick<Written, "position" | "region"> {
  return typeof after === "object" ? after : { position: after };
}
