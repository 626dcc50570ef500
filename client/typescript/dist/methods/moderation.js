// Made by `make typescript` from 4fcbd93a5e6b485f
/** Investigation of suspicious scores, and bans and erasures, which require the admin scope. */
import { path } from "../http/transport.js";
import { toId } from "../ids.js";
import { nullIf } from "./base.js";
import { CounterMethods } from "./counters.js";
export class ModerationMethods extends CounterMethods {
    /** What a member's score consists of, or why it is not ranked. */
    async explain(board, member, given = {}) {
        const options = { query: { window: given.window } };
        return this.transport.read(given, "GET", path("explain", board, toId("member", member)), options, false);
    }
    /** A page of the scores that are far better than the rest, best first. */
    async outliers(board, given = {}) {
        const { window, limit, offset, profiles } = given;
        const query = { window, limit, offset, profiles };
        return this.transport.read(given, "GET", path("boards", board, "outliers"), { query });
    }
    /** A page of the top 1,000 members that far exceed their own certified scores, or are new. */
    async jumps(board, given = {}) {
        const { window, history, percent, limit, offset, profiles } = given;
        const query = { window, history, percent, limit, offset, profiles };
        return this.transport.read(given, "GET", path("boards", board, "jumps"), { query });
    }
    /** Hide a member on one board, or by default on all. Its scores are kept. */
    async ban(member, given = {}) {
        const body = { reason: given.reason, until: given.until };
        return this.requestWithRegion("PUT", banPath(member, given), { body });
    }
    /** Lift a member's ban on one board, or by default its global ban. */
    async unban(member, given = {}) {
        const query = { reason: given.reason };
        return this.requestWithRegion("DELETE", banPath(member, given), { query });
    }
    /** A member's ban on one board, or by default its global ban. */
    async banStatus(member, given = {}) {
        return this.request("GET", banPath(member, given));
    }
    /** Remove a member from one window, open or closed. A certified one needs `revise`. */
    async disqualify(board, window, member, { reason } = {}) {
        const where = path("boards", board, "windows", window, "disqualifications", toId("member", member));
        return this.requestWithRegion("PUT", where, { body: { reason } });
    }
    /** Undo a disqualification, or admit a member whose ban has expired to the next revision. */
    async reinstate(board, window, member, { reason } = {}) {
        const where = path("boards", board, "windows", window, "disqualifications", toId("member", member));
        return this.requestWithRegion("DELETE", where, { query: { reason } });
    }
    /** Yield all disqualifications, or those of a member, a board or one of its windows. */
    disqualifications(given = {}) {
        const filters = { member: given.member, board: given.board };
        return this.itemsByCursor("/v1/disqualifications", "disqualifications", given, false, filters);
    }
    /** Erase a member in every region, and permanently block its name. */
    async erase(member) {
        return this.request("DELETE", path("members", toId("member", member)));
    }
    /** The progress of an erasure; null if the responding region knows of none. */
    async erasure(member) {
        return nullIf("not_erased", this.request("GET", path("members", toId("member", member))));
    }
}
function banPath(member, { board }) {
    const id = toId("member", member);
    return board == null ? path("bans", id) : path("boards", board, "bans", id);
}
