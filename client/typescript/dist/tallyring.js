// Made by `make typescript` from 36a59f3989291ea3
import { Delivery, MemoryOutbox, made, randomKey } from "./delivery.js";
import { BadCertificate, Refused, TallyringError, Unreachable, passes } from "./errors.js";
import { errorOf, send, unreachable } from "./http.js";
import { importRows } from "./importing.js";
import { sendProfiles } from "./profiles.js";
export { OutboxFull, Refused, TallyringError, Unreachable } from "./errors.js";
export { BadCertificate };
const ANSWER_MS = 5_000; // of one try
const REPLICATED_MS = 7_000; // of one try with `ack=replicated`; an agent waits 5 s by default
const SILENCE_MS = 40_000; // of a live stream, which says something every 15 s
const STALE_MS = 15_000; // between two looks at a region that had no ranks for a stream either
const BACKOFF_MIN_MS = 100;
const BACKOFF_MAX_MS = 5_000;
const PROBE_MS = 1_000;
const KEYLESS_MS = 60_000; // for which it is remembered that a board takes no keys
const BOARDS_MAX = 10_000; // of which it is remembered
const PAGE = 1_000;
const OUTBOX_AFTER_MS = 1_000; // with an outbox a write waits no longer for a region to come back
const ELSEWHERE_MS = 50; // in which another region is tried first, if there is one
/** Refusals that the write of `after` may change, once it arrives. */
const MAY_CHANGE = ["not_ranked", "unknown_board", "unknown_window"];
/** Refusals of a region that has no ranks, or lacks the write of `after`. */
const LACKS = ["rank_store_down", "too_stale"];
const READS_PATH = "/v1/ranks";
const refusedRead = (problem) => new Refused(problem, problem.status, 1_000);
/** For all waiting: the clock of `Date` may be set back meanwhile. */
const nowMs = () => Math.floor(performance.now());
class Region {
    url;
    failures = 0;
    failedAt = -Infinity;
    freeAt = -Infinity;
    /** Until then reads of ranks ask others first. */
    ranksAt = -Infinity;
    constructor(url) {
        this.url = url;
    }
}
/** The tries of one call: see client/tallyring/regions.py, which decides in the same way. */
class Call {
    endsAt;
    repeatable;
    waitMaxMs;
    ranks;
    #began = nowMs();
    #error = new Unreachable("all regions failed recently");
    #refusedUntil = new Map();
    #worse = []; // could not read what another one may
    #untrusted = new Set();
    #isDefinite = true; // no try of it may have been carried out
    regions;
    /** Of the last try. */
    region;
    /** `endsAt` may be changed between tries. `ranks`: it reads them; `first`: a region's URL. */
    constructor(regions, endsAt, repeatable = true, waitMaxMs = Infinity, ranks = false, first) {
        this.endsAt = endsAt;
        this.repeatable = repeatable;
        this.waitMaxMs = waitMaxMs;
        this.ranks = ranks;
        this.regions = [...regions].sort((a, b) => +(b.url === first) - +(a.url === first));
        this.region = this.regions[0];
    }
    #freeAt(region, now) {
        return Math.max(region.freeAt, this.#refusedUntil.get(region) ?? now, now);
    }
    /** How much of this time a try may wait, so that others that can be asked have some, too. */
    shareMs(leftMs) {
        const now = nowMs();
        const others = this.regions.filter((its) => its !== this.region);
        const free = others.filter((its) => this.#freeAt(its, now) === now).length;
        return Math.floor(leftMs / (1 + free)); // `AbortSignal.timeout` takes whole numbers alone
    }
    /** How long it is until another region than that of the last try may be asked. */
    elsewhereMs() {
        const now = nowMs();
        const others = this.regions.filter((its) => its !== this.region);
        return Math.min(...others.map((its) => this.#freeAt(its, now) - now));
    }
    /** Wait until the next try may begin; returns where. Throws the last error if time is up. */
    async next() {
        const now = nowMs();
        const lacks = (region) => +(this.ranks && region.ranksAt > now);
        const order = (a, b) => this.#freeAt(a, now) - this.#freeAt(b, now) || lacks(a) - lacks(b);
        const region = this.regions.reduce((best, its) => (order(its, best) < 0 ? its : best));
        this.#began = this.#freeAt(region, now);
        if (this.#began > this.endsAt || this.#began - now > this.waitMaxMs)
            throw this.#error;
        this.region = region;
        // Those that wait go together.
        if (region.freeAt > -Infinity && this.#began === now)
            region.freeAt = now + PROBE_MS;
        if (this.ranks && region.ranksAt > -Infinity)
            region.ranksAt = this.#began + BACKOFF_MAX_MS;
        if (this.#began > now)
            await new Promise((done) => setTimeout(done, this.#began - now));
        return region;
    }
    /** Note why a try failed. Throws where another one would not help, or count twice. */
    failed(region, error, timedOut = false) {
        const now = nowMs();
        // `not_replicated` tells the caller that a copy exists, so later errors do not replace it.
        if (this.#error.code !== "not_replicated")
            this.#error = error;
        this.#isDefinite &&= error instanceof Refused && error.problem.definite === true;
        if (error instanceof Refused)
            error.problem.definite = this.#isDefinite;
        if (!(error instanceof Refused)) {
            if (error instanceof BadCertificate)
                this.#untrusted.add(region); // nothing was sent
            else if (!this.repeatable)
                throw error;
            if (this.#untrusted.size === this.regions.length)
                throw error;
            if (this.#began < region.failedAt)
                return; // those that failed together are one
            region.failedAt = now;
            region.failures += 1;
            if (region.failures > 1 || timedOut) {
                const growing = Math.min(BACKOFF_MIN_MS * 2 ** region.failures, BACKOFF_MAX_MS);
                const pause = timedOut ? BACKOFF_MAX_MS : growing;
                region.freeAt = now + pause * (0.5 + Math.random() / 2);
            }
        }
        else if (!passes(error) || !(this.repeatable || error.problem.definite)) {
            throw error;
        }
        else {
            const everywhere = error.code === "rate_limited"; // elsewhere the rate would be exceeded
            for (const its of everywhere ? this.regions : [region])
                this.#refusedUntil.set(its, now + error.retryAfterMs);
            if (LACKS.includes(error.code))
                this.#worse.push(region);
        }
    }
    /**
     * Forget refusals, for a request that asks for less. Regions that were given up come last: the
     * one of the last try too, if it was the only one.
     */
    beginAgain() {
        const before = this.#worse.filter((its) => its !== this.region);
        const last = before.length ? before : [this.region];
        this.#refusedUntil = new Map(last.map((its) => [its, nowMs() + ELSEWHERE_MS]));
        this.#worse = [];
    }
    /** Note that a region answers, and which ones it did better than. */
    succeeded(region) {
        region.failures = 0;
        region.freeAt = -Infinity;
        if (!this.ranks)
            return;
        for (const its of this.#worse)
            its.ranksAt = nowMs() + BACKOFF_MAX_MS;
        this.#worse = [];
        region.ranksAt = -Infinity;
    }
}
/**
 * Tallyring client. `urls` lists agents, nearest first. The client fails over in this order and
 * returns to the first when it recovers.
 */
export class Client {
    #regions;
    #headers;
    #timeoutMs;
    #afterMs;
    #fetch;
    #correctionUs = 0;
    #keeps;
    #delivery;
    #keyless = new Map(); // boards that take no keys, and until when
    constructor(urls, { token, timeoutMs = 10_000, afterMs = 2_000, outbox, onRefused = log, fetch } = {}) {
        this.#regions = [urls].flat().map((url) => new Region(url.replace(/\/$/, "")));
        if (!this.#regions.length)
            throw new TypeError("at least one agent URL is required");
        this.#headers = token === undefined ? {} : { Authorization: `Bearer ${token}` };
        this.#timeoutMs = timeoutMs;
        this.#fetch = (url, request) => (fetch ?? globalThis.fetch)(url, request);
        this.#afterMs = afterMs;
        this.#keeps = outbox !== undefined;
        const writeAll = (entries) => this.#writeAll(entries);
        this.#delivery = new Delivery(outbox ?? new MemoryOutbox(), writeAll, onRefused);
        if (outbox)
            void this.#delivery.start(); // an earlier process may have left entries
    }
    /** Add to a member's score on a `sum`, `mean` or `trend` board. */
    add(board, member, amount = 1, { ack, ...given } = {}) {
        return this.write({ board, member, add: amount, ...given }, { ack });
    }
    /** Report a member's result on a `best` or `latest` board. */
    score(board, member, score, { ack, ...given } = {}) {
        return this.write({ board, member, score, ...given }, { ack });
    }
    /** Record a like on a `distinct` board, or a visit on a `unique` board. */
    like(board, member, actor, options) {
        return this.write({ board, member, actor }, options);
    }
    /** Remove a like. */
    unlike(board, member, actor, options) {
        return this.write({ board, member, actor, present: false }, options);
    }
    /** Add to a counter. */
    count(counter, amount = 1, options) {
        return this.add("counters", counter, amount, options);
    }
    /**
     * Write an entry. Its `at` and `key` are fixed before the first attempt; if you pass your own
     * `key`, pass the event time as `at` too. While the outbox is not empty, entries with an actor
     * are queued, to keep their order.
     */
    async write(given, { ack = "local" } = {}) {
        const entry = made(given);
        try {
            if (!this.#keeps)
                return await this.#write(entry, Infinity, ack);
            const waiting = this.#started(); // an earlier process may have left work
            const mayOvertake = entry.actor == null || (await waiting.isEmpty());
            if (ack !== "local") {
                if (mayOvertake)
                    return await this.#write(entry, Infinity, ack);
                throw new Unreachable("a replicated like or unlike cannot overtake queued entries; call flush() first");
            }
            if (mayOvertake) {
                try {
                    return await this.#write(entry, OUTBOX_AFTER_MS);
                }
                catch (error) {
                    if (!passes(error))
                        throw error;
                }
            }
            await this.sendLater(entry);
            return { member: entry.member, score: {}, queued: true };
        }
        catch (error) {
            if (error instanceof TallyringError)
                error.entry = entry;
            throw error;
        }
    }
    /** Remove a member's score from one window, or by default from all open windows. */
    removeScore(board, member, options = {}) {
        return this.#correct("DELETE", board, member, { query: this.#identified(options) });
    }
    /** Set a score in one window, or in all that contain `at`. Requires the admin scope. */
    setScore(board, member, score, options) {
        const { window, ...fields } = this.#identified(options);
        return this.#correct("PUT", board, member, { query: { window }, body: { ...fields, score } });
    }
    /**
     * Import current scores into one window. Requires the admin scope. Rejected rows are returned in
     * `refused`. After an error, earlier rows may be stored; repeating an import counts each once.
     */
    importScores(board, rows, { window = "all", dryRun = false } = {}) {
        return importRows(this.#importer(board, "scores", dryRun), rows, window);
    }
    /** Like `importScores`, for dated results on `best`, `latest` and result-keeping boards. */
    importResults(board, rows, { dryRun = false } = {}) {
        return importRows(this.#importer(board, "results", dryRun), rows, null);
    }
    /** Replace a member's profile. The later write wins; it is never queued in the outbox. */
    setProfile(member, name, given = {}) {
        return this.#writeProfile("PUT", member, { body: { name, data: given.data, at: given.at } });
    }
    /** Set any number of profiles, in batches. Rejected ones are returned in `refused`. */
    setProfiles(rows) {
        const post = (profiles) => this.request("POST", "/v1/profiles", { body: { profiles }, query: { partial: true } });
        return sendProfiles(post, rows);
    }
    /** Delete a member's profile and keep its scores. */
    deleteProfile(member, given = {}) {
        return this.#writeProfile("DELETE", member, { query: { at: given.at } });
    }
    /** A member's profile; null if it has none. */
    async profile(member, given = {}) {
        try {
            const { name, data } = await this.#read(given, "GET", path("profiles", member), {}, false);
            return { name, data };
        }
        catch (error) {
            if (error instanceof Refused && error.code === "unknown_profile")
                return null;
            throw error;
        }
    }
    async #writeProfile(method, member, options) {
        const call = new Call(this.#regions, nowMs() + this.#timeoutMs);
        const receipt = await this.#answer(call, method, path("profiles", member), options);
        return { ...receipt, region: call.region.url };
    }
    /** Queue entries in the outbox. They are sent in batches in the background. */
    async sendLater(...entries) {
        await this.#started().put(entries.map(made));
    }
    /** Aggregates frequent increments in memory and sends them once per second. */
    get tally() {
        return this.#started().tally;
    }
    /** Wait until all tallied and queued entries have been sent. */
    flush(timeoutMs = Infinity) {
        return this.#delivery.flush(timeoutMs);
    }
    /**
     * Flush for at most `timeoutMs`, then close. Unsent entries stay in the outbox. Without one, they
     * are passed to `onRefused`.
     */
    async close() {
        await this.flush(this.#timeoutMs).catch(() => { });
        await this.#delivery.close(this.#keeps);
    }
    /** The delivery, until it is closed. */
    #started() {
        if (this.#delivery.closed)
            throw new TallyringError("this client is closed");
        return this.#delivery;
    }
    /** A member's rank, with `around` neighbors on each side. `details: false` omits `data`. */
    rank(board, member, given = {}) {
        const query = { ...rowOptions(given), neighbors: given.around, details: given.details };
        return this.#read(given, "GET", path("boards", board, "entries", member), { query });
    }
    /** The rank that a score would have, without writing it. */
    rankOfScore(board, score, given = {}) {
        const columns = Object.entries(score).map(([name, value]) => `${name}=${value}`);
        const query = { window: given.window, score: typeof score === "object" ? `${columns}` : score };
        return this.#read(given, "GET", path("boards", board, "rank"), { query });
    }
    /** The best `limit` members, skipping the first `offset`. */
    top(board, given = {}) {
        const query = { ...rowOptions(given), limit: given.limit ?? 10, offset: given.offset };
        return this.#read(given, "GET", path("boards", board, "entries"), { query });
    }
    /** Yield all pages, best first. A member whose score does not change appears once. */
    async *pages(board, given = {}) {
        const limit = given.limit ?? PAGE;
        let page = await this.top(board, { ...given, limit });
        yield page;
        while (page.next !== null) {
            const query = { ...rowOptions(given), window: page.window, limit, cursor: page.next };
            page = await this.#read({}, "GET", path("boards", board, "entries"), { query });
            yield page;
        }
    }
    /** Yield the top page now and on every change, failing over between regions. */
    async *live(board, given = {}) {
        const { position, region: first } = sought(given.after);
        const call = new Call(this.#regions, Infinity, true, Infinity, true, first);
        const lateAt = nowMs() + this.#afterMs;
        let newest = "";
        for (;;) {
            const region = await call.next();
            this.#started();
            const silence = new AbortController();
            const leftMs = lateAt - nowMs();
            const after = leftMs > 0 ? position : undefined;
            let timer;
            const waitAtMost = (ms) => {
                clearTimeout(timer);
                timer = setTimeout(() => silence.abort(), Math.min(ms, SILENCE_MS));
            };
            waitAtMost(after === undefined ? SILENCE_MS : call.shareMs(leftMs));
            let failure = new Unreachable(`${region.url} closed the stream`);
            let lacks = after === undefined ? undefined : late(); // why it is left where it is silent
            try {
                const query = { ...rowOptions(given), limit: given.limit ?? 10, after };
                const url = region.url + path("boards", board, "live") + search(query);
                const headers = { ...this.#headers, ...(newest && { "Last-Event-ID": newest }) };
                const response = await this.#fetch(url, { headers, signal: silence.signal });
                if (!response.ok || !response.body)
                    throw await errorOf(response);
                lacks = undefined;
                waitAtMost(SILENCE_MS);
                for await (const event of events(response.body)) {
                    clearTimeout(timer);
                    if (event.name === "top") {
                        lacks = undefined;
                        newest = event.id;
                        call.succeeded(region);
                        const included = given.after === undefined || after !== undefined;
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
                    waitAtMost(lacks ? call.elsewhereMs() : SILENCE_MS);
                }
            }
            catch (error) {
                const broken = silence.signal.aborted && lacks ? lacks : unreachable(region.url, error);
                failure = error instanceof TallyringError ? error : broken;
            }
            finally {
                clearTimeout(timer);
                silence.abort();
            }
            call.failed(region, failure);
        }
    }
    /** Yield the groups of a grouping with their sizes, in the order of their values. */
    async *groups(board, grouping, given = {}) {
        const where = path("boards", board, "groups", grouping);
        let query = { window: given.window, limit: PAGE };
        for (let after = given;; after = {}) {
            const page = await this.#read(after, "GET", where, { query });
            yield* page.groups;
            if (page.next === null)
                return;
            query = { window: page.window, limit: PAGE, cursor: page.next };
        }
    }
    /** Up to 5,000 members, ranked among themselves: friends, a clan. */
    among(board, members, given = {}) {
        const options = { body: { members }, query: rowOptions(given) };
        return this.#read(given, "POST", path("boards", board, "among"), options);
    }
    /** Send up to 100 reads in one request. A read that fails is returned as its error. */
    async read(reads, given = {}) {
        const batch = await this.#read(given, "POST", READS_PATH, { body: { reads } });
        const { includes_after } = batch;
        return batch.reads.map((result) => {
            if (!result.code)
                return { ...result, includes_after };
            return !includes_after && MAY_CHANGE.includes(result.code) ? late() : refusedRead(result);
        });
    }
    /** A member's certified rank, score and band. */
    finalRank(board, window, member, query = {}) {
        const where = path("boards", board, "windows", window, "final", member);
        return this.request("GET", where, { query });
    }
    /** A page of certified standings, overall or of a `group` such as `country:DE`. */
    finalTop(board, window, given = {}) {
        const query = { ...given, limit: given.limit ?? 10 };
        return this.request("GET", path("boards", board, "windows", window, "final"), { query });
    }
    /** The certified and revised standings after a cursor. Deduplicate them by `id`. */
    finals(cursor, given = {}) {
        return this.request("GET", path("finals"), { query: { ...given, cursor } });
    }
    /** Yield all pages of an item of the feed; throws `final_changed` if a region has other rows. */
    async *finalPages(final, { limit = PAGE } = {}) {
        const { board, window, version, generation } = final;
        for (let offset = 0; offset < final.members; offset += limit) {
            const page = await this.finalTop(board, window, { version, generation, limit, offset });
            if (page.certificate.hash !== final.hash || (page.conflict && !final.conflict)) {
                const detail = `${window} of board ${board} has changed since the feed listed it`;
                const problem = { code: "final_changed", detail, status: 412, definite: true };
                throw refusedRead(problem);
            }
            yield page;
        }
    }
    /** A counter's value; 0 if it was never written. */
    async counter(name, given = {}) {
        return (await this.#read(given, "GET", path("counters", name), {}, false)).value;
    }
    /** Yield the actors who like a member, in name order. `rank` returns their count as `score`. */
    async *likes(board, member, given = {}) {
        const where = path("boards", board, "actors", member);
        let query = { window: given.window, limit: PAGE };
        let after = given;
        for (;;) {
            const page = await this.#read(after, "GET", where, { query }, false);
            after = {};
            yield* page.actors;
            if (page.next === null)
                return;
            query = { window: page.window, limit: PAGE, cursor: page.next };
        }
    }
    /** Whether an actor likes a member. */
    async isLiked(board, member, actor, given = {}) {
        const where = path("boards", board, "actors", member, actor);
        const options = { query: { window: given.window } };
        return (await this.#read(given, "GET", where, options, false)).present;
    }
    /** Create a board or replace its definition. Repeating a definition has no effect. */
    define(board, definition) {
        return this.request("PUT", path("boards", board), { body: expanded(definition) });
    }
    /** Change only the named fields of a board's definition. */
    update(board, changes) {
        return this.request("PATCH", path("boards", board), { body: expanded(changes) });
    }
    /** A board with its definition. */
    board(board) {
        return this.request("GET", path("boards", board));
    }
    /**
     * Send any API request with retries and failover, and return the response JSON. Set `repeatable:
     * false` if it is unsafe to retry when the outcome is unknown.
     */
    request(method, where, options = {}) {
        const endsAt = nowMs() + (options.timeoutMs ?? this.#timeoutMs);
        const call = new Call(this.#regions, endsAt, options.repeatable, options.waitMaxMs);
        return this.#answer(call, method, where, options);
    }
    /** Try until there is an answer; returns its JSON. */
    async #answer(call, method, where, options) {
        const headers = { ...this.#headers, ...(options.body !== undefined && JSON_BODY) };
        const body = options.body === undefined ? null : JSON.stringify(options.body);
        const answerMs = options.query?.ack === "replicated" ? REPLICATED_MS : ANSWER_MS;
        for (;;) {
            const region = await call.next();
            this.#started();
            let failure;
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
                    if (where !== READS_PATH || !answer.reads.every((read) => read.status >= 500)) {
                        call.succeeded(region);
                        return answer;
                    }
                    failure = refusedRead(answer.reads[0]);
                }
                else
                    failure = await errorOf(response);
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
        }
    }
    /** Read after a write, if one is given: of `ranks` without it where that does not arrive. */
    async #read({ after }, method, where, options, ranks = true) {
        const endsAt = nowMs() + this.#timeoutMs;
        const { position, region } = sought(after);
        const call = new Call(this.#regions, endsAt, true, Infinity, ranks, region);
        if (position !== undefined) {
            if (ranks)
                call.endsAt = nowMs() + Math.min(this.#afterMs, this.#timeoutMs / 2);
            try {
                const query = { ...options.query, after: position };
                const answer = await this.#answer(call, method, where, { ...options, query });
                return { ...answer, includes_after: true };
            }
            catch (error) {
                if (!passes(error))
                    throw error;
                call.endsAt = endsAt;
                call.beginAgain();
            }
        }
        if (after !== undefined && !ranks)
            throw late();
        try {
            const answer = await this.#answer(call, method, where, options);
            return { ...answer, includes_after: after === undefined };
        }
        catch (error) {
            const mayChange = error instanceof Refused && MAY_CHANGE.includes(error.code);
            throw after !== undefined && mayChange ? late() : error;
        }
    }
    /** Fix `at` and `key` for all retries. Keys increase, to order calls with an equal `at`. */
    #identified(options) {
        this.#correctionUs = Math.max(this.#correctionUs + 1, Date.now() * 1_000);
        const key = options.key ?? `${this.#correctionUs}-${randomKey()}`;
        return { ...options, at: options.at ?? Date.now(), key };
    }
    async #correct(method, board, member, options) {
        // URL parsing removes such a segment, so the request would address another resource.
        if ([board, member].some((name) => /^\.{0,2}$/.test(name))) {
            const detail = 'board and member must not be empty, "." or ".."';
            throw new Refused({ code: "malformed", detail, definite: true }, 400, 0);
        }
        const call = new Call(this.#regions, nowMs() + this.#timeoutMs);
        const where = path("boards", board, "entries", member);
        return { ...(await this.#answer(call, method, where, options)), region: call.region.url };
    }
    #importer(board, kind, dryRun) {
        const where = path("boards", board, "import", kind);
        return (entries, window) => this.request("POST", where, { body: { entries }, query: { window, dry_run: dryRun } });
    }
    async #write(entry, waitMaxMs, ack = "local") {
        const endsAt = nowMs() + this.#timeoutMs;
        const query = ack === "local" ? {} : { ack };
        for (;;) {
            const { board, ...body } = this.#document(entry);
            // After `not_replicated`, a retry without a key would certainly count twice.
            const call = new Call(this.#regions, endsAt, ack === "local" || "key" in body, waitMaxMs);
            const where = path("boards", board, "entries");
            try {
                const options = { body, query };
                const answer = await this.#answer(call, "POST", where, options);
                return { ...answer.entries[0], position: answer.position, region: call.region.url };
            }
            catch (error) {
                if (!this.#goesWithoutKey(entry, error))
                    throw error;
            }
        }
    }
    /** Write entries of any boards; each is answered or refused by itself. */
    async #writeAll(entries) {
        const documents = entries.map((entry) => this.#document(entry));
        const options = { body: { entries: documents }, query: { partial: "true" } };
        try {
            const answer = await this.request("POST", "/v1/entries", options);
            const refused = new Map(answer.refused?.map((its) => [its.index, its]));
            return entries.map((entry, index) => {
                const problem = refused.get(index);
                if (!problem)
                    return answer.entries[index];
                const error = new Refused(problem, 0, 1_000);
                const isAgain = this.#goesWithoutKey(entry, error); // the next time
                return isAgain ? new Refused({ code: "not_counted" }, 0, 0) : error;
            });
        }
        catch (error) {
            if (!(error instanceof Refused) || !["malformed", "too_large"].includes(error.code))
                throw error;
            if (entries.length === 1)
                return [error]; // it would spoil the whole request
            const half = entries.length >> 1;
            return [
                ...(await this.#writeAll(entries.slice(0, half))),
                ...(await this.#writeAll(entries.slice(half))),
            ];
        }
    }
    /** An entry as its board takes it: without a key on `trend` boards, which remember none. */
    #document(entry) {
        const isKeyless = nowMs() < (this.#keyless.get(entry.board) ?? -Infinity);
        if (entry.add === undefined || !isKeyless)
            return entry;
        const { key, ...rest } = entry;
        return rest;
    }
    /** Whether it helps to send an entry without its key: its board takes none, as is noted. */
    #goesWithoutKey(entry, error) {
        if (entry.add === undefined || !(error instanceof Refused) || error.code !== "no_keys")
            return false;
        if (this.#keyless.size >= BOARDS_MAX)
            this.#keyless.clear();
        this.#keyless.set(entry.board, nowMs() + KEYLESS_MS);
        return true;
    }
}
const JSON_BODY = { "Content-Type": "application/json" };
function path(...parts) {
    return "/v1/" + parts.map(encodeURIComponent).join("/");
}
function search(query) {
    const given = Object.entries(query).filter(([, value]) => value !== undefined);
    return given.length ? "?" + new URLSearchParams(given) : "";
}
/** The write that a read is to include, and the region that took it. */
function sought(after = {}) {
    return typeof after === "object" ? after : { position: after };
}
function log(entry, error) {
    console.error(`entry dropped: ${error}`, entry);
}
function late() {
    const problem = { code: "too_stale", detail: "timed out waiting for the write" };
    return new Refused(problem, 503, 1_000);
}
/** Expand windows that are given by name alone. */
function expanded(definition) {
    if (!definition.windows)
        return definition;
    const windows = definition.windows.map((name) => (typeof name === "string" ? { name } : name));
    return { ...definition, windows };
}
/** Server-sent events, as HTML defines them; also those without data, which are comments. */
async function* events(body) {
    const decoder = new TextDecoder();
    let rest = "";
    const reader = body.getReader(); // Safari has no `for await` here
    for (;;) {
        const { done, value } = await reader.read();
        if (done)
            return;
        const blocks = (rest + decoder.decode(value, { stream: true })).split("\n\n");
        rest = blocks.pop() ?? "";
        for (const block of blocks) {
            const fields = new Map(block.split("\n").map((line) => line.split(/: ?(.*)/s, 2)));
            yield {
                name: fields.get("event") ?? "",
                id: fields.get("id") ?? "",
                data: fields.get("data") ?? "",
            };
        }
    }
}
/** The query of a read that returns rows. Older agents reject `profiles`, so false is omitted. */
function rowOptions(given) {
    return { window: given.window, group: given.group, profiles: given.profiles || undefined };
}
