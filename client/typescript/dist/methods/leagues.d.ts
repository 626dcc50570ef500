// Made by `make typescript` from 16e378e1f58a638c
import { type Id, type WithIds } from "../ids.js";
import { type Rows } from "../importing.js";
import type { After, Schemas } from "../types.js";
import { ProfileMethods } from "./profiles.js";
type Summary = Schemas["TierSummary"];
export type MemberTier = Schemas["TierAnswer"];
/** The result of setting a tier. Pass it as `after` like any other write. */
export type TierWritten = Schemas["TierReceipt"] & {
    region: string;
};
/** Counts by outcome. Each `index` in `refused` counts from the start of the input. */
export type TiersWritten = Pick<Summary, "changed" | "unchanged" | "refused">;
export declare class LeagueMethods extends ProfileMethods {
    /** A member's tier, whether or not it has played in the current window. */
    tier(board: string, league: string, member: Id, given?: After): Promise<MemberTier>;
    /** Set a member's tier, and move its seat in the current window. Requires `admin`. */
    setTier(board: string, league: string, member: Id, tier: Id): Promise<TierWritten>;
    /**
     * Set any number of tiers, in batches. Requires `admin`. An unknown tier throws the code
     * `malformed` and ends the import, which can be repeated.
     */
    importTiers(board: string, league: string, rows: Rows<WithIds<Schemas["MemberTier"]>>): Promise<TiersWritten>;
}
export {};
