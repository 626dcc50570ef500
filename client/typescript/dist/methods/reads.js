// Made by `make typescript` from ba9e3a8fc99f04d0
/** Reads of current ranks, counters, likes and stored results. */
import { isMergeable } from "../batching/batched-ranks.js";
import { invalid, late, refusal } from "../errors.js";
import { MAY_CHANGE, READS_PATH, path, search } from "../http/transport.js";
import { toId, withIds } from "../ids.js";
import { PAGE } from "./base.js";
import { WriteMethods } from "./writes.js";
export class ReadMethods extends WriteMethods {
    /** A member's rank. Throws the code `not_ranked` if it has no score in the window. */
    async rank(board, member, given = {}) {
        const { around, previous, exact, details } = given;
        const query = Object.assign(rowOptions(given), { neighbors: around, previous, exact, details });
        member = toId("member", member);
        const where = path("boards", board, "entries", member);
        const read = { board, member, where, query };
        if (this.mayMerge() && given.after === undefined && isMergeable(read))
            return this.batchedRanks.read(read);
        return this.transport.read(given, "GET", where, { query });
    }
    /** A member's scores and ranks on up to 100 boards with a name prefix. Pass `next` as `cursor` to continue. */
    async memberRanks(member, given = {}) {
        const { prefix, window, limit, exact } = given;
        const query = { prefix, window, limit, exact, cursor: given.cursor ?? undefined };
        return this.transport.read(given, "GET", path("ranks", toId("member", member)), { query });
    }
    /** The rank that a score would have, without writing it. */
    async rankOfScore(board, score, given = {}) {
        const columns = Object.entries(score).map(([name, value]) => `${name}=${value}`);
        const query = { window: given.window, score: typeof score === "object" ? `${columns}` : score };
        return this.transport.read(given, "GET", path("boards", board, "rank"), { query });
    }
    /**
     * The best `limit` members, skipping `offset`. `groupOf` selects a member's own `group`.
     *
     * `maxAgeMs` reuses a page that this client requested so recently. New scores and bans then appear
     * that much later. A call with `after` always sends a request.
     */
    async top(board, given = {}) {
        const { offset, groupOf, maxAgeMs = 0 } = given;
        if (typeof maxAgeMs !== "number" || !(maxAgeMs >= 0))
            throw invalid("maxAgeMs", "a number, 0 or more", maxAgeMs);
        const query = Object.assign(rowOptions(given), { limit: given.limit ?? 10, offset }, withIds({ group_of: groupOf }));
        const where = path("boards", board, "entries");
        const read = () => this.transport.read(given, "GET", where, { query });
        if (given.after !== undefined)
            return read();
        this.started(); // a closed client returns no kept pages either
        return this.sharedPages.get(where + search(query), read, maxAgeMs, this.mayMerge());
    }
    /** Yield all pages, best first. A member whose score does not change appears once. */
    async *pages(board, given = {}) {
        const limit = given.limit ?? PAGE;
        let page = await this.top(board, { ...given, limit });
        yield page;
        // `previous:day` changes its meaning at midnight.
        const options = { ...rowOptions(given), compare: page.compared?.window ?? given.compare };
        while (page.next !== null) {
            const query = { ...options, window: page.window, limit, cursor: page.next };
            page = await this.transport.read({}, "GET", path("boards", board, "entries"), { query });
            yield page;
        }
    }
    /** Yield the top page now and on every change, failing over between regions. */
    async *live(board, given = {}) {
        const query = { ...rowOptions(given), limit: given.limit ?? 10 };
        yield* this.transport.stream(path("boards", board, "live"), query, given.after);
    }
    /** A short-lived URL of the `live` stream that a browser can open without a token. */
    async liveUrl(board, given = {}) {
        const query = { ...rowOptions(given), limit: given.limit };
        return this.requestWithRegion("POST", path("boards", board, "live"), { query });
    }
    /** Yield the groups of a grouping with their sizes, in the order of their values. */
    async *groups(board, grouping, given = {}) {
        yield* this.itemsByCursor(path("boards", board, "groups", grouping), "groups", given, true);
    }
    /** Up to 5,000 members, ranked among themselves: friends, a clan. */
    async among(board, members, given = {}) {
        const options = { body: withIds({ members }), query: rowOptions(given) };
        return this.transport.read(given, "POST", path("boards", board, "among"), options);
    }
    async read(reads, given = {}) {
        const body = { reads: reads.map(withIds) };
        const options = { body, query: { profiles: given.profiles || undefined } };
        const batch = await this.transport.read(given, "POST", READS_PATH, options);
        const { includes_after } = batch;
        return batch.reads.map((result) => {
            if (!result.code)
                return { ...result, includes_after };
            return !includes_after && MAY_CHANGE.includes(result.code) ? late() : refusal(result);
        });
    }
    /** A counter's value; 0 if it was never written. */
    async counter(name, given = {}) {
        return (await this.transport.read(given, "GET", path("counters", toId("name", name)), {}, false)).value;
    }
    /** Yield the actors who like a member, in name order. `rank` returns their count as `score`. */
    async *likes(board, member, given = {}) {
        yield* this.itemsByCursor(path("boards", board, "actors", toId("member", member)), "actors", given);
    }
    /** Whether an actor likes a member. */
    async isLiked(board, member, actor, given = {}) {
        const where = path("boards", board, "actors", toId("member", member), toId("actor", actor));
        const options = { query: { window: given.window } };
        return (await this.transport.read(given, "GET", where, options, false)).present;
    }
    /** Yield a member's results on a board with `results: "keep"`, in key order. */
    async *results(board, member, given = {}) {
        yield* this.itemsByCursor(path("boards", board, "results", toId("member", member)), "results", given);
    }
}
/** The query of a read that returns rows. */
function rowOptions(given) {
    const { window, group, compare } = given;
    return { window, group, compare, profiles: given.profiles || undefined };
}
