// Made by `make typescript` from 8bc7028e6eb440db
/** Reads and writes of profiles. */
import { path } from "../http/transport.js";
import { toId } from "../ids.js";
import { batches, rejectedRows } from "../importing.js";
import { nullIf } from "./base.js";
import { FinalMethods } from "./finals.js";
const BATCH_PROFILES = 250; // stays below the limit on a request's `data`
export class ProfileMethods extends FinalMethods {
    /** Replace a member's profile. The later write wins; it is never queued in the outbox. */
    async setProfile(member, name, given = {}) {
        const body = { name, data: given.data, at: given.at };
        return this.requestWithRegion("PUT", path("profiles", toId("member", member)), { body });
    }
    /** Set any number of profiles, in batches. Rejected ones are returned in `refused`. */
    async setProfiles(rows) {
        return this.transport.activeCalls.track(async () => {
            const sum = { changed: 0, unchanged: 0, superseded: 0, refused: [] };
            let sent = 0;
            for await (const profiles of batches(rows, BATCH_PROFILES)) {
                const options = { body: { profiles }, query: { partial: true } };
                const response = await this.request("POST", "/v1/profiles", options);
                sum.changed += response.changed;
                sum.unchanged += response.unchanged;
                sum.superseded += response.superseded;
                sum.refused.push(...rejectedRows(response.refused, sent));
                sent += profiles.length;
            }
            return sum;
        });
    }
    /** Delete a member's profile and keep its scores. */
    async deleteProfile(member, given = {}) {
        return this.requestWithRegion("DELETE", path("profiles", toId("member", member)), { query: { at: given.at } });
    }
    /** A member's profile; null if it has none. */
    async profile(member, given = {}) {
        const request = this.transport.read(given, "GET", path("profiles", toId("member", member)), {}, false);
        const profile = await nullIf("unknown_profile", request);
        return profile && { name: profile.name, data: profile.data };
    }
    /** Yield every member that has a profile, with its profile. */
    profiles() {
        return this.itemsByCursor("/v1/profiles", "profiles");
    }
}
