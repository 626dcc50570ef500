/** Reads and writes of the tiers of leagues. `league` is the name of a grouping with `tiers`. */
import { path } from "../http/transport.js";
import { type Id, type WithIds, toId, withIds } from "../ids.js";
import { type Rows, batches, rejectedRows } from "../importing.js";
import type { After, Schemas } from "../types.js";
import { ProfileMethods } from "./profiles.js";

type Summary = Schemas["TierSummary"];
export type MemberTier = Schemas["TierAnswer"];
/** The result of setting a tier. Pass it as `after` like any other write. */
export type TierWritten = Schemas["TierReceipt"] & { region: string };
/** Counts by outcome. Each `index` in `refused` counts from the start of the input. */
export type TiersWritten = Pick<Summary, "changed" | "unchanged" | "refused">;

const BATCH_TIERS = 1_000;

export class LeagueMethods extends ProfileMethods {
  /** A member's tier, whether or not it has played in the current window. */
  async tier(
    board: string,
    league: string,
    member: Id,
    given: After = {},
  ): Promise<MemberTier> {
    const where = path("boards", board, "groups", league, "tiers", toId("member", member));
    return this.transport.read(given, "GET", where, {}, false);
  }

  /** Set a member's tier, and move its seat in the current window. Requires `admin`. */
  async setTier(board: string, league: string, member: Id, tier: Id): Promise<TierWritten> {
    const where = path("boards", board, "groups", league, "tiers", toId("member", member));
    return this.requestWithRegion("PUT", where, { body: withIds({ tier }) });
  }

  /**
   * Set any number of tiers, in batches. Requires `admin`. An unknown tier throws the code
   * `malformed` and ends the import, which can be repeated.
   */
  async importTiers(
    board: string,
    league: string,
    rows: Rows<WithIds<Schemas["MemberTier"]>>,
  ): Promise<TiersWritten> {
    const where = path("boards", board, "groups", league, "tiers");
    return this.transport.activeCalls.track(async () => {
      const sum: TiersWritten = { changed: 0, unchanged: 0, refused: [] };
      let sent = 0;
      for await (const tiers of batches(rows, BATCH_TIERS)) {
        const response: Summary = await this.request("POST", where, { body: { tiers } });
        sum.changed += response.changed;
        sum.unchanged += response.unchanged;
        sum.refused.push(...rejectedRows(response.refused, sent));
        sent += tiers.length;
      }
      return sum;
    });
  }
}
