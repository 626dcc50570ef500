// Made by `make typescript` from d1af24b85f3f8dd9
/** Writes of entries: immediate, queued and tallied. */
import { PendingWrite } from "../batching/sender.js";
import { rankingOf, rankQuery } from "../batching/write-ranks.js";
import { Refused, TallyringError, Unreachable, passes } from "../errors.js";
import { path, sought } from "../http/transport.js";
import { toId } from "../ids.js";
import { made } from "../outbox/delivery.js";
import { BaseClient } from "./base.js";
const OUTBOX_AFTER_MS = 1_000; // the longest wait for a region before a write is queued in the outbox
export class WriteMethods extends BaseClient {
    /** Add to a member's score on a `sum`, `mean` or `trend` board. */
    add(board, member, amount = 1, { ack, rank, around, profiles, ...given } = {}) {
        return this.write({ board, member, add: amount, ...given }, { ack, rank, around, profiles });
    }
    /** Report a member's result on a `best` or `latest` board. */
    score(board, member, score, { ack, rank, around, profiles, ...given } = {}) {
        return this.write({ board, member, score, ...given }, { ack, rank, around, profiles });
    }
    /** Set a member's groups without giving it a score. */
    setGroups(board, member, groups, options = {}) {
        return this.write({ board, member, groups, at: options.at ?? null }, options);
    }
    /** Record a like on a `distinct` board, or a visit on a `unique` board. See `unlike`. */
    async like(board, member, actor, options = {}) {
        actor = toId("actor", actor);
        return this.writeAfter({ board, member, actor, at: options.at ?? null }, options);
    }
    /**
     * Remove a like. Pass its result or position as `after`, since it may be from another region. The
     * write then waits for it and is never queued. It throws `too_stale` if no region has the like.
     */
    async unlike(board, member, actor, options = {}) {
        actor = toId("actor", actor);
        return this.writeAfter({ board, member, actor, present: false, at: options.at ?? null }, options);
    }
    async writeAfter(given, options) {
        const { position, region } = sought(options.after ?? undefined);
        if (!position)
            return this.write(given, options); // the outbox keeps a queued one's order
        const ranking = rankingOf(options);
        const { board, member, actor, present, at } = JSON.parse(JSON.stringify(made(given)));
        const where = path("boards", board, "actors", member, actor);
        const call = this.transport.call({ writes: true, retryRateLimited: this.sender.retryRateLimited }, region);
        const query = { at, ack: options.ack, after: position, ...rankQuery(ranking, call.endsAt) };
        const method = present === false ? "DELETE" : "PUT";
        return this.transport.activeCalls.track(async () => {
            return { ...(await this.transport.answer(call, method, where, { query })), region: call.region.url };
        });
    }
    /** Add to a counter. */
    async count(counter, amount = 1, options) {
        return this.add("counters", toId("counter", counter), amount, options);
    }
    async write(given, options = {}) {
        const entries = Array.isArray(given) ? given.map(made) : [made(given)];
        if (!entries.length)
            throw new TypeError("at least one entry is required");
        const { ack = "local" } = options;
        const write = new PendingWrite(entries, rankingOf(options));
        try {
            return await this.transport.activeCalls.track(async () => {
                await this.sendOrQueue(write, ack);
                const result = write.result();
                return Array.isArray(given) ? result : result.entries[0];
            });
        }
        catch (error) {
            if (error instanceof TallyringError) {
                const entries = error.entries ?? write.unaccepted;
                Object.assign(error, { entries, entry: entries[0] });
            }
            throw error;
        }
    }
    async sendOrQueue(write, ack) {
        if (!this.hasOutbox)
            return this.sender.send(write, Infinity, ack);
        const delivery = this.started(); // an earlier process may have left work
        const mayOvertake = !(await delivery.wouldOvertake(write.pending));
        if (ack !== "local") {
            if (mayOvertake)
                return this.sender.send(write, Infinity, ack);
            throw new Unreachable("a replicated like or unlike cannot overtake queued entries; call flush() first");
        }
        if (mayOvertake) {
            try {
                return await this.sender.send(write, OUTBOX_AFTER_MS, ack);
            }
            catch (error) {
                const isLimited = error instanceof Refused && error.code === "rate_limited";
                if (!passes(error) || (isLimited && !this.sender.retryRateLimited))
                    throw error;
            }
        }
        await this.sendLater(...write.pending);
    }
    /** Queue entries in the outbox. They are sent in batches in the background. */
    async sendLater(...entries) {
        await this.transport.activeCalls.track(() => this.started().put(entries.map(made)));
    }
    /** Aggregates frequent increments in memory and sends them once per second. */
    get tally() {
        return this.started().tally;
    }
}
