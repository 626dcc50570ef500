// Made by `make typescript` from 48a7681891486e6c
/** Requests and live streams, with retries and failover between regions. */
import { Refused, TallyringError, Unreachable, late, passes, refusal } from "./errors.js";
import { errorOf, events, send, unreachable } from "./http.js";
import { Call, ELSEWHERE_MS, Moves, Region, alternatives, nowMs } from "./regions.js";
const ANSWER_MS = 5_000; // of one try
const REPLICATED_MS = 7_000; // of one try with `ack=replicated`; an agent waits 5 s by default
const ALTERNATIVE_MS = 1_500; // of one try for current ranks, while stale ones are at hand
const SILENCE_MS = 12_000; // of a live stream, which reports its state every 5 s
const OLDER_SILENCE_MS = 40_000; // older agents send only an empty comment, every 15 s
const STALE_MS = 15_000; // between two looks at a region that had no ranks for a stream either
/** Refusals that the write of `after` may change, once it arrives. */
export const MAY_CHANGE = ["not_ranked", "unknown_board", "unknown_window"];
export const READS_PATH = "/v1/ranks";
const PLAYER = "Tallyring-Player";
const JSON_BODY = { "Content-Type": "application/json" };
/** The agents of all regions. `checkOpen` runs before each attempt, and throws to prevent it. */
export class Transport {
    #regions;
    // A region whose disk stalls still serves reads, which must not end the writes' back-off.
    #writeRegions;
    #headers;
    #timeoutMs;
    #afterMs;
    #fetch;
    #checkOpen;
    constructor(urls, settings, checkOpen) {
        const { token, timeoutMs, afterMs, fetch } = settings;
        this.#regions = urls.map((url) => new Region(url.replace(/\/$/, "")));
        this.#writeRegions = this.#regions.map(({ url }) => new Region(url));
        if (!this.#regions.length)
            throw new TypeError("at least one agent URL is required");
        this.#headers = token === undefined ? {} : { Authorization: `Bearer ${token}` };
        this.#timeoutMs = timeoutMs;
        this.#fetch = (url, request) => (fetch ?? globalThis.fetch)(url, request);
        this.#afterMs = afterMs;
        this.#checkOpen = checkOpen;
    }
    /** A transport with the same regions, whose requests name a player. */
    forPlayer(player) {
        if (!(typeof player === "string" || typeof player === "bigint" || Number.isSafeInteger(player))) {
            throw new TypeError(`player: expected a string or an integer, got ${String(player)}`);
        }
        if (player === "")
            throw new TypeError("player: must not be empty");
        const urls = this.#regions.map((region) => region.url);
        const settings = { timeoutMs: this.#timeoutMs, afterMs: this.#afterMs, fetch: this.#fetch };
        const transport = new Transport(urls, settings, this.#checkOpen);
        transport.#regions = this.#regions;
        transport.#writeRegions = this.#writeRegions;
        transport.#headers = { ...this.#headers, [PLAYER]: encodeURIComponent(String(player)) };
        return transport;
    }
    /** Retrying would keep a flooding player's requests waiting in the backend. */
    #isPlayersLimit(error) {
        return PLAYER in this.#headers && error instanceof Refused && error.code === "rate_limited";
    }
    /** The attempts of a call that begins now. `first`: the URL of the preferred region. */
    call(options = {}, first) {
        const { timeoutMs = this.#timeoutMs, repeatable, waitMaxMs, retryRateLimited = true } = options;
        const regions = options.writes ? this.#writeRegions : this.#regions;
        const call = new Call(regions, nowMs() + timeoutMs, repeatable, waitMaxMs, false, first);
        return Object.assign(call, { retryRateLimited });
    }
    /** Try until there is an answer; returns its JSON. */
    async answer(call, method, where, options, guard) {
        const headers = { ...this.#headers, ...(options.body !== undefined && JSON_BODY) };
        const body = options.body === undefined ? null : JSON.stringify(options.body);
        const answerMs = options.query?.ack === "replicated" ? REPLICATED_MS : ANSWER_MS;
        const attempt = ({ url }, signal) => send(this.#fetch, url + where + search(options.query ?? {}), { method, headers, body, signal });
        for (;;) {
            const region = await call.next();
            await guard?.();
            this.#checkOpen();
            let failure;
            let timedOut = false;
            const including = options.query?.after !== undefined;
            const allMs = Math.max(0, call.endsAt - nowMs());
            const leftMs = including ? call.shareMs(allMs) : allMs;
            try {
                const response = await attempt(region, AbortSignal.timeout(Math.min(answerMs, leftMs)));
                let { answer, error } = await outcome(where, response);
                // A stale 404 may be about a member or board that other regions have by now.
                if (call.ranks && isStale(response) && (!error || response.status === 404)) {
                    const others = this.#regions.filter((each) => each !== region);
                    const current = await readCurrent(call, others, attempt, where);
                    if (current?.error)
                        error = current.error;
                    else if (current)
                        return withFallback(where, current.answer, answer);
                }
                if (!error) {
                    call.succeeded(region);
                    return answer;
                }
                failure = error;
            }
            catch (error) {
                failure = unreachable(region.url, error);
                timedOut = error instanceof DOMException && error.name === "TimeoutError";
                if (timedOut && leftMs < answerMs) {
                    // The call's own time is up. The region may be well, and wait for the write of `after`.
                    if (including)
                        failure = late();
                    timedOut = false;
                }
            }
            call.failed(region, failure, timedOut);
            if (this.#isPlayersLimit(failure))
                throw failure;
        }
    }
    /** Read after a write, if one is given: of `ranks` without it where that does not arrive. */
    async read({ after }, method, where, options, ranks = true) {
        const endsAt = nowMs() + this.#timeoutMs;
        const { position, region } = sought(after);
        const call = new Call(this.#regions, endsAt, true, Infinity, ranks, region);
        if (position !== undefined) {
            if (ranks)
                call.endsAt = nowMs() + Math.min(this.#afterMs, this.#timeoutMs / 2);
            try {
                const query = { ...options.query, after: position };
                const answer = await this.answer(call, method, where, { ...options, query });
                return { ...answer, includes_after: true };
            }
            catch (error) {
                if (!passes(error) || this.#isPlayersLimit(error))
                    throw error;
                call.endsAt = endsAt;
                call.beginAgain();
            }
        }
        if (after !== undefined && !ranks)
            throw late();
        try {
            const answer = await this.answer(call, method, where, options);
            return { ...answer, includes_after: after === undefined };
        }
        catch (error) {
            const mayChange = error instanceof Refused && MAY_CHANGE.includes(error.code);
            throw after !== undefined && mayChange ? late() : error;
        }
    }
    /** Yield each `top` event of a live stream, once it includes `write` or `afterMs` has passed. */
    async *stream(where, query, write) {
        const { position, region: first } = sought(write);
        const moves = new Moves(this.#regions);
        const pagePath = where.replace(/live$/, "entries"); // shows whether a move would help
        const { [PLAYER]: _, ...pageHeaders } = this.#headers;
        let call = new Call(this.#regions, Infinity, true, Infinity, true, first);
        let lateAt = nowMs() + this.#afterMs;
        let newest = "";
        for (;;) {
            const region = await call.next();
            this.#checkOpen();
            const silence = new AbortController();
            const leftMs = lateAt - nowMs();
            const after = leftMs > 0 ? position : undefined;
            const attempt = ({ url }, signal) => this.#fetch(url + pagePath + search({ ...query, after }), { headers: pageHeaders, signal });
            let better;
            let silenceMs = OLDER_SILENCE_MS;
            let timer;
            const waitAtMost = (ms) => {
                clearTimeout(timer);
                timer = setTimeout(() => silence.abort(), Math.min(ms, silenceMs));
            };
            waitAtMost(after === undefined ? SILENCE_MS : call.shareMs(leftMs));
            let failure = new Unreachable(`${region.url} closed the stream`);
            let lacks; // why it has no ranks
            try {
                const url = region.url + where + search({ ...query, after });
                const headers = { ...this.#headers, ...(newest && { "Last-Event-ID": newest }) };
                const response = await this.#fetch(url, { headers, signal: silence.signal });
                if (!response.ok || !response.body)
                    throw await errorOf(response);
                waitAtMost(silenceMs);
                for await (const event of events(response.body)) {
                    clearTimeout(timer);
                    if (["current", "stale"].includes(event.comment)) {
                        silenceMs = SILENCE_MS;
                        const regions = moves.due(region, event.comment === "stale");
                        better = (await readCurrent(call, regions, attempt, pagePath))?.region;
                        if (better)
                            break;
                    }
                    else if (event.name === "top") {
                        lacks = undefined;
                        newest = event.id;
                        call.succeeded(region);
                        const included = write === undefined || after !== undefined;
                        yield { ...JSON.parse(event.data), includes_after: included };
                    }
                    else if (event.name === "end") {
                        const problem = JSON.parse(event.data);
                        throw new Refused(problem, problem.status, 1_000);
                    }
                    else if (event.name === "stale") {
                        const problem = JSON.parse(event.data);
                        // It comes back to the home at once where no other region does better.
                        const pauseMs = region === this.#regions[0] ? ELSEWHERE_MS : STALE_MS;
                        lacks = new Refused(problem, problem.status, pauseMs);
                    }
                    waitAtMost(lacks ? call.elsewhereMs() : silenceMs);
                }
            }
            catch (error) {
                const broken = silence.signal.aborted ? (lacks ?? late()) : unreachable(region.url, error);
                failure = error instanceof TallyringError ? error : broken;
            }
            finally {
                clearTimeout(timer);
                silence.abort();
            }
            if (better) {
                moves.begin(better);
                call = new Call(this.#regions, Infinity, true, Infinity, true, better.url);
                if (after !== undefined)
                    lateAt = nowMs() + this.#afterMs;
            }
            else
                call.failed(region, failure);
        }
    }
}
/** Try each region once, briefly. Returns the first current one, and its JSON or `not_ranked`. */
async function readCurrent(call, regions, attempt, where) {
    for (const region of alternatives(regions)) {
        const signal = AbortSignal.timeout(Math.max(0, Math.min(ALTERNATIVE_MS, call.endsAt - nowMs())));
        try {
            const response = await attempt(region, signal);
            const { answer, error } = await outcome(where, response);
            if (isStale(response) || response.status >= 500) {
                region.noAlternative(false);
                continue;
            }
            region.alternativeAt = -Infinity;
            if (error && error.code !== "not_ranked")
                continue;
            call.succeeded(region);
            return { region, answer, error };
        }
        catch {
            region.noAlternative(signal.aborted);
        }
    }
    return undefined;
}
function isStale(response) {
    return response.headers.get("Tallyring-Stale") === "true";
}
/** A response's JSON, or its error. */
async function outcome(where, response) {
    if (!response.ok)
        return { error: await errorOf(response) };
    const answer = await response.json();
    // If every read of a batch failed temporarily, another region may serve it.
    const hasFailed = where === READS_PATH && answer.reads.every((read) => read.status >= 500);
    return hasFailed ? { error: refusal(answer.reads[0]) } : { answer };
}
/** A current response, in which the failed reads of a batch keep their stale results. */
function withFallback(where, current, stale) {
    if (where !== READS_PATH || !stale)
        return current;
    const reads = current.reads.map((read, index) => read.code && read.code !== "not_ranked" ? stale.reads[index] : read);
    return { ...current, reads };
}
/** The path of a resource, with each part escaped. */
export function path(...parts) {
    // URL parsing removes such a segment, so the request would address another resource.
    if (parts.some((part) => /^\.{0,2}$/.test(part))) {
        const detail = 'a name in a path must not be empty, "." or ".."';
        throw new Refused({ code: "malformed", detail, definite: true }, 400, 0);
    }
    return "/v1/" + parts.map(encodeURIComponent).join("/");
}
/** Whether a request needs the agent's disk. */
export function isWrite(method, where) {
    return method !== "GET" && !(method === "POST" && /\/(v1\/ranks|among|lookup|live)$/.test(where));
}
function search(query) {
    const given = Object.entries(query).filter(([, value]) => value !== undefined);
    return given.length ? "?" + new URLSearchParams(given) : "";
}
/** The write that a read is to include, and the region that took it. */
export function sought(after = {}) {
    return typeof after === "object" ? after : { position: after };
}
