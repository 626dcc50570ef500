// Made by `make typescript` from 8bc7028e6eb440db
import { type Id, type WithIds } from "../ids.js";
import { type Rows } from "../importing.js";
import type { After, Schemas } from "../types.js";
import { FinalMethods } from "./finals.js";
type Summary = Schemas["ProfileSummary"];
export type Profile = Schemas["Profile"];
export type ListedProfile = Schemas["ListedProfile"];
export type MemberProfile = Schemas["MemberProfile"];
/** The result of setting or deleting a profile. Pass it as `after` like any other write. */
export type ProfileWritten = Schemas["ProfileReceipt"] & {
    region: string;
};
/** Counts by outcome. Each `index` in `refused` counts from the start of the input. */
export type ProfilesWritten = Pick<Summary, "changed" | "unchanged" | "superseded" | "refused">;
export declare class ProfileMethods extends FinalMethods {
    /** Replace a member's profile. The later write wins; it is never queued in the outbox. */
    setProfile(member: Id, name: string, given?: {
        data?: unknown;
        at?: number | string;
    }): Promise<ProfileWritten>;
    /** Set any number of profiles, in batches. Rejected ones are returned in `refused`. */
    setProfiles(rows: Rows<WithIds<MemberProfile>>): Promise<ProfilesWritten>;
    /** Delete a member's profile and keep its scores. */
    deleteProfile(member: Id, given?: {
        at?: number | string;
    }): Promise<ProfileWritten>;
    /** A member's profile; null if it has none. */
    profile(member: Id, given?: After): Promise<Profile | null>;
    /** Yield every member that has a profile, with its profile. */
    profiles(): AsyncGenerator<ListedProfile>;
}
export {};
