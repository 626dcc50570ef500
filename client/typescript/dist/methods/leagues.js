// Made by `make typescript` from 16e378e1f58a638c
/** Reads and writes of the tiers of leagues. `league` is the name of a grouping with `tiers`. */
import { path } from "../http/transport.js";
import { toId, withIds } from "../ids.js";
import { batches, rejectedRows } from "../importing.js";
import { ProfileMethods } from "./profiles.js";
const BATCH_TIERS = 1_000;
export class LeagueMethods extends ProfileMethods {
    /** A member's tier, whether or not it has played in the current window. */
    async tier(board, league, member, given = {}) {
        const where = path("boards", board, "groups", league, "tiers", toId("member", member));
        return this.transport.read(given, "GET", where, {}, false);
    }
    /** Set a member's tier, and move its seat in the current window. Requires `admin`. */
    async setTier(board, league, member, tier) {
        const where = path("boards", board, "groups", league, "tiers", toId("member", member));
        return this.requestWithRegion("PUT", where, { body: withIds({ tier }) });
    }
    /**
     * Set any number of tiers, in batches. Requires `admin`. An unknown tier throws the code
     * `malformed` and ends the import, which can be repeated.
     */
    async importTiers(board, league, rows) {
        const where = path("boards", board, "groups", league, "tiers");
        return this.transport.activeCalls.track(async () => {
            const sum = { changed: 0, unchanged: 0, refused: [] };
            let sent = 0;
            for await (const tiers of batches(rows, BATCH_TIERS)) {
                const response = await this.request("POST", where, { body: { tiers } });
                sum.changed += response.changed;
                sum.unchanged += response.unchanged;
                sum.refused.push(...rejectedRows(response.refused, sent));
                sent += tiers.length;
            }
            return sum;
        });
    }
}
