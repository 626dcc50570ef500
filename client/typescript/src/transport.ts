/** Requests and live streams, with retries and failover between regions. */
import { Refused, TallyringError, Unreachable, late, passes, refusal } from "./errors.js";
import { type Fetch, errorOf, events, send, unreachable } from "./http.js";
import type { Id } from "./ids.js";
import { Call, ELSEWHERE_MS, Region, nowMs } from "./regions.js";
import type { After, Reading, Schemas, Written } from "./types.js";

export type Query = Record<string, string | number | boolean | undefined>;
export type Options = {
  body?: unknown;
  query?: Query;
  repeatable?: boolean;
  /** Fail instead of waiting longer than this between attempts. */
  waitMaxMs?: number;
  timeoutMs?: number;
};

const ANSWER_MS = 5_000; // of one try
const REPLICATED_MS = 7_000; // of one try with `ack=replicated`; an agent waits 5 s by default
const SILENCE_MS = 40_000; // of a live stream, which says something every 15 s
const STALE_MS = 15_000; // between two looks at a region that had no ranks for a stream either
/** Refusals that the write of `after` may change, once it arrives. */
export const MAY_CHANGE = ["not_ranked", "unknown_board", "unknown_window"];
export const READS_PATH = "/v1/ranks";
const PLAYER = "Tallyring-Player";
const JSON_BODY = { "Content-Type": "application/json" };

type Settings = {
  token?: string | undefined;
  timeoutMs: number;
  afterMs: number;
  fetch: Fetch | undefined;
};

/** The agents of all regions. `checkOpen` runs before each attempt, and throws to prevent it. */
export class Transport {
  #regions: Region[];
  #headers: Record<string, string>;
  readonly #timeoutMs: number;
  readonly #afterMs: number;
  readonly #fetch: Fetch;
  readonly #checkOpen: () => void;

  constructor(urls: string[], settings: Settings, checkOpen: () => void) {
    const { token, timeoutMs, afterMs, fetch } = settings;
    this.#regions = urls.map((url) => new Region(url.replace(/\/$/, "")));
    if (!this.#regions.length) throw new TypeError("at least one agent URL is required");
    this.#headers = token === undefined ? {} : { Authorization: `Bearer ${token}` };
    this.#timeoutMs = timeoutMs;
    this.#fetch = (url, request) => (fetch ?? globalThis.fetch)(url, request);
    this.#afterMs = afterMs;
    this.#checkOpen = checkOpen;
  }

  /** A transport with the same regions, whose requests name a player. */
  forPlayer(player: Id): Transport {
    if (!(typeof player === "string" || typeof player === "bigint" || Number.isSafeInteger(player))) {
      throw new TypeError(`player: expected a string or an integer, got ${String(player)}`);
    }
    if (player === "") throw new TypeError("player: must not be empty");
    const urls = this.#regions.map((region) => region.url);
    const settings = { timeoutMs: this.#timeoutMs, afterMs: this.#afterMs, fetch: this.#fetch };
    const transport = new Transport(urls, settings, this.#checkOpen);
    transport.#regions = this.#regions;
    transport.#headers = { ...this.#headers, [PLAYER]: encodeURIComponent(String(player)) };
    return transport;
  }

  /** Retrying would keep a flooding player's requests waiting in the backend. */
  #isPlayersLimit(error: unknown): boolean {
    return PLAYER in this.#headers && error instanceof Refused && error.code === "rate_limited";
  }

  /** The attempts of a call that begins now. `first`: the URL of the preferred region. */
  call({ timeoutMs = this.#timeoutMs, repeatable, waitMaxMs }: Options = {}, first?: string): Call {
    return new Call(this.#regions, nowMs() + timeoutMs, repeatable, waitMaxMs, false, first);
  }

  /** Try until there is an answer; returns its JSON. */
  async answer(call: Call, method: string, where: string, options: Options): Promise<any> {
    const headers = { ...this.#headers, ...(options.body !== undefined && JSON_BODY) };
    const body = options.body === undefined ? null : JSON.stringify(options.body);
    const answerMs = options.query?.ack === "replicated" ? REPLICATED_MS : ANSWER_MS;
    for (;;) {
      const region = await call.next();
      this.#checkOpen();
      let failure: TallyringError;
      let timedOut = false;
      const including = options.query?.after !== undefined;
      const allMs = Math.max(0, call.endsAt - nowMs());
      const leftMs = including ? call.shareMs(allMs) : allMs;
      try {
        const signal = AbortSignal.timeout(Math.min(answerMs, leftMs));
        const url = region.url + where + search(options.query ?? {});
        const response = await send(this.#fetch, url, { method, headers, body, signal });
        if (response.ok) {
          const answer = await response.json();
          // If every read of a batch failed temporarily, another region may serve it.
          if (where !== READS_PATH || !answer.reads.every((read: any) => read.status >= 500)) {
            call.succeeded(region);
            return answer;
          }
          failure = refusal(answer.reads[0]);
        } else failure = await errorOf(response);
      } catch (error) {
        failure = unreachable(region.url, error);
        timedOut = error instanceof DOMException && error.name === "TimeoutError";
        if (timedOut && leftMs < answerMs) {
          // The call's own time is up. The region may be well, and wait for the write of `after`.
          if (including) failure = late();
          timedOut = false;
        }
      }
      call.failed(region, failure, timedOut);
      if (this.#isPlayersLimit(failure)) throw failure;
    }
  }

  /** Read after a write, if one is given: of `ranks` without it where that does not arrive. */
  async read(
    { after }: After,
    method: string,
    where: string,
    options: Options,
    ranks = true,
  ): Promise<any> {
    const endsAt = nowMs() + this.#timeoutMs;
    const { position, region } = sought(after);
    const call = new Call(this.#regions, endsAt, true, Infinity, ranks, region);
    if (position !== undefined) {
      if (ranks) call.endsAt = nowMs() + Math.min(this.#afterMs, this.#timeoutMs / 2);
      try {
        const query = { ...options.query, after: position };
        const answer = await this.answer(call, method, where, { ...options, query });
        return { ...answer, includes_after: true };
      } catch (error) {
        if (!passes(error) || this.#isPlayersLimit(error)) throw error;
        call.endsAt = endsAt;
        call.beginAgain();
      }
    }
    if (after !== undefined && !ranks) throw late();
    try {
      const answer = await this.answer(call, method, where, options);
      return { ...answer, includes_after: after === undefined };
    } catch (error) {
      const mayChange = error instanceof Refused && MAY_CHANGE.includes(error.code);
      throw after !== undefined && mayChange ? late() : error;
    }
  }

  /** Yield each `top` event of a live stream, once it includes `write` or `afterMs` has passed. */
  async *stream(where: string, query: Query, write: Reading["after"]): AsyncGenerator<any> {
    const { position, region: first } = sought(write);
    const call = new Call(this.#regions, Infinity, true, Infinity, true, first);
    const lateAt = nowMs() + this.#afterMs;
    let newest = "";
    for (;;) {
      const region = await call.next();
      this.#checkOpen();
      const silence = new AbortController();
      const leftMs = lateAt - nowMs();
      const after = leftMs > 0 ? position : undefined;
      let timer: ReturnType<typeof setTimeout> | undefined;
      const waitAtMost = (ms: number): void => {
        clearTimeout(timer);
        timer = setTimeout(() => silence.abort(), Math.min(ms, SILENCE_MS));
      };
      waitAtMost(after === undefined ? SILENCE_MS : call.shareMs(leftMs));
      let failure: TallyringError = new Unreachable(`${region.url} closed the stream`);
      let lacks = after === undefined ? undefined : late(); // why it is left where it is silent
      try {
        const url = region.url + where + search({ ...query, after });
        const headers = { ...this.#headers, ...(newest && { "Last-Event-ID": newest }) };
        const response = await this.#fetch(url, { headers, signal: silence.signal });
        if (!response.ok || !response.body) throw await errorOf(response);
        lacks = undefined;
        waitAtMost(SILENCE_MS);
        for await (const event of events(response.body)) {
          clearTimeout(timer);
          if (event.name === "top") {
            lacks = undefined;
            newest = event.id;
            call.succeeded(region);
            const included = write === undefined || after !== undefined;
            yield { ...JSON.parse(event.data), includes_after: included };
          } else if (event.name === "end") {
            const problem: Schemas["Problem"] = JSON.parse(event.data);
            throw new Refused(problem, problem.status, 1_000);
          } else if (event.name === "stale") {
            const problem: Schemas["Problem"] = JSON.parse(event.data);
            // It comes back to the home at once where no other region does better.
            const pauseMs = region === this.#regions[0] ? ELSEWHERE_MS : STALE_MS;
            lacks = new Refused(problem, problem.status, pauseMs);
          }
          waitAtMost(lacks ? call.elsewhereMs() : SILENCE_MS);
        }
      } catch (error) {
        const broken = silence.signal.aborted && lacks ? lacks : unreachable(region.url, error);
        failure = error instanceof TallyringError ? error : broken;
      } finally {
        clearTimeout(timer);
        silence.abort();
      }
      call.failed(region, failure);
    }
  }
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

function search(query: Query): string {
  const given = Object.entries(query).filter(([, value]) => value !== undefined);
  return given.length ? "?" + new URLSearchParams(given as [string, string][]) : "";
}

/** The write that a read is to include, and the region that took it. */
export function sought(after: Reading["after"] = {}): Pick<Written, "position" | "region"> {
  return typeof after === "object" ? after : { position: after };
}
