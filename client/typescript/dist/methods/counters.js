// Made by `make typescript` from 5281b43071585914
/** Feeds, histories and lists of counts, and changes of counters other than increments. */
import { path } from "../http/transport.js";
import { toId, withIds } from "../ids.js";
import { CorrectionMethods } from "./corrections.js";
export class CounterMethods extends CorrectionMethods {
    /** Read a feed: the scores of up to 100 members, and whether `actor` likes each. */
    async lookup(board, members, given = {}) {
        const options = { query: { window: given.window }, body: withIds({ members, actor: given.actor }) };
        return this.transport.read(given, "POST", path("boards", board, "lookup"), options);
    }
    /** A member's score in each period of a window such as "day", oldest first. */
    async history(board, member, given = {}) {
        const [start, end] = [given.start, given.end].map((at) => (at instanceof Date ? at.getTime() : at));
        const query = { window: given.window, start, end, limit: given.limit };
        const where = path("boards", board, "history", toId("member", member));
        return (await this.transport.read(given, "GET", where, { query }, false)).periods;
    }
    /**
     * Yield scores in name order. Unlike `pages`, this skips no member while scores change. With
     * `generation`, this also reads a board that was retired or reset, until it is deleted.
     */
    async *listScores(board, given = {}) {
        const filters = { prefix: given.prefix, generation: given.generation };
        yield* this.itemsByCursor(path("boards", board, "scores"), "scores", given, false, filters);
    }
    /** The values of up to 100 counters, by name; 0 for one that was never written. */
    async counters(names, given = {}) {
        const [where, body] = [path("boards", "counters", "lookup"), withIds({ members: names })];
        const { scores } = await this.transport.read(given, "POST", where, { body }, false);
        return Object.fromEntries(scores.map((row) => [row.member, row.score ?? 0]));
    }
    /** Yield each counter that begins with `prefix`, in name order. */
    async *listCounters(prefix = "", given = {}) {
        yield* this.itemsByCursor(path("counters"), "counters", given, false, { prefix });
    }
    /** Set a counter; concurrent increments are added. It is never queued in the outbox. */
    async setCounter(name, value, options = {}) {
        const body = { ...this.identified(options), value };
        return this.requestWithRegion("PUT", path("counters", toId("name", name)), { body });
    }
    /** Like `setCounter` with 0, and the counter is not listed until it counts again. */
    async deleteCounter(name, options = {}) {
        const query = this.identified(options);
        return this.requestWithRegion("DELETE", path("counters", toId("name", name)), { query });
    }
}
