// Made by `make typescript` from 33df1562a25476bf
/** Sends entries to the write routes, by the rules of client/tallyring/_batching/sender.py. */
import { Refused, Unreachable, passes, refusal } from "../errors.js";
import { nowMs } from "../host/timer.js";
import { path } from "../http/transport.js";
import { takeUnsent, unsentEntries } from "../keys.js";
import { Batcher } from "./batcher.js";
import { SHARDS_MAX, shardCount, shardOf } from "./shards.js";
import { rankQuery } from "./write-ranks.js";
const KEYLESS_MS = 60_000; // how long to remember that a board rejects keys
const BOARDS_MAX = 10_000; // the most keyless boards to remember
const HOLD_MS = 20; // the longest that a write waits to be merged with others
const ENTRIES_PATH = "/v1/entries";
const BOARD_CODES = ["unknown_board", "board_retired", "forbidden"]; // an error lists only one such entry
/** The progress of one write. Each member's entries are accepted or rejected together. */
export class PendingWrite {
    rank;
    #entries;
    #accepted = new Map();
    #positions = [];
    #rejectedMembers = new Set();
    #problems = []; // of all rejections
    #rejection; // the first
    #region = "";
    /** No attempt has stored anything. */
    isDefinite = true;
    /** Each entry must be a distinct object. With `rank`, its requests return ranks. */
    constructor(entries, rank = undefined) {
        this.rank = rank;
        this.#entries = entries;
    }
    get isSingle() {
        return this.#entries.length === 1;
    }
    /** The entries that no region has accepted or permanently rejected. */
    get pending() {
        return this.#entries.filter((entry) => !this.#accepted.has(entry) && !this.#rejectedMembers.has(entry.member));
    }
    /** Whether some entries were already accepted or rejected. */
    get isPartlyDone() {
        return this.pending.length < this.#entries.length;
    }
    /** The pending and the rejected entries. */
    get unaccepted() {
        return this.#entries.filter((entry) => !this.#accepted.has(entry));
    }
    /** Stop sending the entries of the members that the error of `sent` blames. False if it blames none. */
    reject(error, sent) {
        const only = sent.length === 1 ? [{ index: 0, code: error.code, detail: error.problem.detail }] : [];
        const problems = (error.problem.errors ?? only).filter((each) => each.code === error.code || !(each.code === "no_keys" || passes(refusal(each))));
        if (!problems.length)
            return false;
        const boards = new Set();
        for (const problem of problems) {
            const entry = sent[problem.index];
            this.#rejectedMembers.add(entry.member);
            if (BOARD_CODES.includes(problem.code))
                boards.add(entry.board);
            this.#problems.push({ ...problem, index: this.#entries.indexOf(entry) });
        }
        for (const { board, member } of this.pending)
            if (boards.has(board))
                this.#rejectedMembers.add(member);
        this.#rejection ??= error;
        return true;
    }
    /** Record the response to a request with the pending entries. */
    accept({ response: { entries, position }, region }) {
        for (const [index, entry] of this.pending.entries()) {
            const outcome = entries[index];
            if (outcome !== null)
                this.#accepted.set(entry, Object.assign({}, outcome, { position, region }));
        }
        this.#positions.push(position);
        this.#region = region;
        this.isDefinite = false;
    }
    /** The outcome, in which pending entries are reported as queued. Throws if some members were rejected. */
    result() {
        if (this.#rejection) {
            const entries = this.unaccepted.filter(({ member }) => this.#rejectedMembers.has(member));
            const definite = this.isDefinite && !this.pending.length;
            Object.assign(this.#rejection.problem, { definite, errors: this.#problems });
            throw Object.assign(this.#rejection, { entries, entry: entries[0] });
        }
        const entries = this.#entries.map((entry) => this.#accepted.get(entry) ?? { member: entry.member, score: {}, queued: true });
        if (this.pending.length)
            return { entries, queued: true };
        // Each response covers different shards.
        return { entries, position: this.#positions.join(), region: this.#region };
    }
}
/** Sends entries, without their keys on `trend` boards, which reject them. */
export class Sender {
    mayMerge;
    retryRateLimited;
    #transport;
    #keylessUntil = new Map(); // by board
    #batchers = new Map(); // by shard
    #shardCount = SHARDS_MAX;
    constructor(transport, mayMerge, retryRateLimited = true) {
        this.mayMerge = mayMerge;
        this.retryRateLimited = retryRateLimited;
        this.#transport = transport;
    }
    /**
     * Send the pending entries until none is left, or throw why that failed. If only some members' entries
     * are rejected, the others are sent again without them, and `write.result` throws the error.
     * `waitMaxMs` is infinite if the write cannot be queued. Such a write throws `unknown_board` if the regions
     * that may have its board are down.
     */
    async send(write, waitMaxMs, ack) {
        const unsent = write.pending.filter(takeUnsent);
        let unknownBoard; // from a region that lacked a board, while the write tries the others
        const options = { waitMaxMs, writes: true, retryRateLimited: this.retryRateLimited };
        let call = this.#transport.call(options);
        for (let entries = write.pending; entries.length; entries = write.pending) {
            const documents = entries.map((entry) => this.#document(entry));
            // After `not_replicated`, a retry without a key would certainly count twice.
            call.repeatable = ack === "local" || documents.every((document) => "key" in document);
            try {
                const isPlain = ack === "local" && write.isSingle && !write.rank;
                const isMerged = isPlain && this.mayMerge() && isMergeable(documents[0]);
                const receipt = await (isMerged ? this.#merge(call, documents[0]) : this.#post(call, documents, ack, write.rank));
                const { position, refused } = receipt.response;
                this.#shardCount = shardCount(position);
                write.accept(receipt);
                unknownBoard = undefined;
                if (refused?.length)
                    call.failed(call.region, decisive(refused));
            }
            catch (error) {
                if (!(error instanceof Refused || error instanceof Unreachable))
                    throw error;
                const isDefinite = error instanceof Refused ? error.problem.definite === true : error.definite;
                const mayResend = call.repeatable || isDefinite;
                write.isDefinite &&= isDefinite;
                (error instanceof Refused ? error.problem : error).definite = write.isDefinite;
                if (error instanceof Refused && error.code === "unknown_board" && mayResend && call.seekBoard(error)) {
                    unknownBoard = error;
                    continue;
                }
                if (!(error instanceof Refused && this.#adapt(write, entries, error, mayResend))) {
                    if (write.isDefinite)
                        for (const entry of unsent)
                            unsentEntries.add(entry);
                    const hasBoard = error instanceof Refused && ["rate_limited", "not_replicated"].includes(error.code);
                    if (!unknownBoard || !passes(error) || hasBoard || waitMaxMs < Infinity)
                        throw error;
                    unknownBoard.problem.definite = write.isDefinite;
                    throw unknownBoard;
                }
                // The old call would throw this error again at its deadline.
                call = this.#transport.call({ ...options, timeoutMs: call.endsAt - nowMs() });
            }
        }
    }
    /** Change a write so that its next request avoids an error. False if that is impossible. */
    #adapt(write, sent, error, mayResend) {
        if (this.#dropsKeys(sent, error))
            return true;
        if (error.code === "unknown_window" && write.rank && write.isPartlyDone) {
            write.rank = undefined; // only the boards of the other entries have that window
            return true;
        }
        const isFinal = error.code === "rate_limited" ? !this.retryRateLimited : !passes(error);
        return !write.isSingle && mayResend && isFinal && write.reject(error, sent);
    }
    /** Send the writes that are waiting for others. */
    release() {
        for (const batcher of this.#batchers.values())
            batcher.release();
    }
    /**
     * Send entries from the outbox. Each is accepted or rejected independently. An error's `definite` covers
     * all attempts. `withoutKeys` omits the keys, and therefore stops after an attempt with unknown outcome.
     */
    async sendQueued(entries, guard, withoutKeys = false) {
        const call = this.#transport.call({ writes: true, repeatable: !withoutKeys });
        let results;
        try {
            results = await this.#postQueued(call, entries, guard);
            await this.#seekBoards(call, entries, results, guard);
        }
        catch (error) {
            if (!(error instanceof Refused) || !["malformed", "too_large"].includes(error.code))
                throw error;
            if (entries.length <= 1)
                return [error]; // one entry can invalidate the whole request
            results = await this.#sendHalves(entries, guard, withoutKeys);
        }
        for (const result of results)
            if (result instanceof Refused && !call.isDefinite)
                result.problem.definite = false;
        return results;
    }
    async #sendHalves(entries, guard, withoutKeys) {
        const half = entries.length >> 1;
        try {
            const first = await this.sendQueued(entries.slice(0, half), guard, withoutKeys);
            return [...first, ...(await this.sendQueued(entries.slice(half), guard, withoutKeys))];
        }
        catch (error) {
            // The first half may have been stored.
            if (error instanceof Refused)
                error.problem.definite = false;
            if (error instanceof Unreachable)
                error.definite = false;
            throw error;
        }
    }
    /** Send the entries of unknown boards to the other regions, and replace their results. */
    async #seekBoards(call, entries, results, guard) {
        for (;;) {
            const unknown = [...results.entries()].filter((each) => each[1] instanceof Refused && each[1].code === "unknown_board");
            if (!unknown.length || !call.seekBoard(unknown[0][1]))
                return;
            try {
                const outcomes = await this.#postQueued(call, unknown.map(([index]) => entries[index]), guard);
                for (const [position, [index]] of unknown.entries())
                    results[index] = outcomes[position];
            }
            catch {
                for (const [index, { problem }] of unknown)
                    results[index] = refusal({ ...problem, status: 503 }); // temporary
                return;
            }
        }
    }
    async #postQueued(call, entries, guard) {
        const documents = entries.map((entry) => (call.repeatable ? this.#document(entry) : withoutKey(entry)));
        const options = { body: { entries: documents }, query: { partial: "true" }, kind: "outbox" };
        const answer = await this.#transport.answer(call, "POST", ENTRIES_PATH, options, guard);
        const refused = new Map(answer.refused?.map((its) => [its.index, its]));
        return entries.map((entry, index) => {
            const problem = refused.get(index);
            if (!problem)
                return answer.entries[index];
            const isResent = problem.code === "no_keys" && this.#dropsKey(entry); // by the next pass
            return refusal(isResent ? { code: "not_counted" } : problem);
        });
    }
    /** Only members of one shard are merged, so each gets that shard's position and waits for no other. */
    #merge(call, document) {
        const shard = shardOf(document.member, this.#shardCount);
        let batcher = this.#batchers.get(shard);
        if (!batcher) {
            batcher = new Batcher({
                holdMs: HOLD_MS,
                sendAlone: (alone, entry) => this.#post(alone, [entry], "local"),
                sendBatch: (batch, entries) => this.#postBatch(batch, entries),
            });
            this.#batchers.set(shard, batcher);
        }
        return batcher.run(call, document);
    }
    async #post(call, entries, ack, rank) {
        const query = { ack: ack === "local" ? undefined : ack, ...rankQuery(rank, call.endsAt) };
        let where = ENTRIES_PATH;
        let body = { entries };
        if (entries.length === 1) {
            const { board, ...row } = entries[0];
            where = path("boards", board, "entries");
            body = row;
        }
        const response = await this.#transport.answer(call, "POST", where, { body, query });
        return { response, region: call.region.url };
    }
    /** Send the entries of several calls. Each is accepted or rejected independently. */
    async #postBatch(call, entries) {
        const options = { body: { entries }, query: { partial: "true" } };
        const response = await this.#transport.answer(call, "POST", ENTRIES_PATH, options);
        for (const problem of response.refused ?? []) {
            if (!problem.definite)
                call.note(new Unreachable(problem.detail));
        }
        const { position } = response;
        return response.entries.map((outcome) => outcome ? { response: { position, entries: [outcome] }, region: call.region.url } : undefined);
    }
    #document(entry) {
        const isKeyless = nowMs() < (this.#keylessUntil.get(entry.board) ?? -Infinity);
        return entry.add !== undefined && isKeyless ? withoutKey(entry) : entry;
    }
    /** Apply `#dropsKey` to the entries that a `no_keys` error names. */
    #dropsKeys(entries, { code, problem }) {
        if (code !== "no_keys")
            return false;
        const rejected = (problem.errors ?? [{ index: 0, code }]).filter((each) => each.code === code);
        return rejected.map(({ index }) => this.#dropsKey(entries[index])).includes(true);
    }
    /** Remember that an entry's board rejects keys. False if resending the entry cannot help. */
    #dropsKey(entry) {
        if (entry.add === undefined)
            return false;
        if (this.#keylessUntil.size >= BOARDS_MAX)
            this.#keylessUntil.clear();
        this.#keylessUntil.set(entry.board, nowMs() + KEYLESS_MS);
        return true;
    }
}
function withoutKey({ key, ...rest }) {
    return rest;
}
/** A batch can be sent again only if it has keys, and likes must keep their order. */
function isMergeable(document) {
    return "key" in document && document.actor == null;
}
/** The error that decides what follows a partial write: permanent first, then unknown outcomes. */
function decisive(errors) {
    const priority = (error) => ["rate_limited", "no_keys", "not_counted"].indexOf(error.code) * 2 + Number(passes(error));
    const error = errors
        .map((problem) => refusal({ ...problem, errors }))
        .reduce((first, each) => (priority(each) < priority(first) ? each : first));
    error.problem.definite = errors.every((each) => each.definite);
    return error;
}
