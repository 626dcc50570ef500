// Made by `make typescript` from 36a59f3989291ea3
/** Streams profiles to the batch route. */
import type { components } from "../api.js";
import { type Rows } from "./importing.js";
type Schemas = components["schemas"];
type Summary = Schemas["ProfileSummary"];
export type Profile = Schemas["Profile"];
export type MemberProfile = Schemas["MemberProfile"];
/** The result of setting or deleting a profile. Pass it as `after` like any other write. */
export type ProfileWritten = Schemas["ProfileReceipt"] & {
    region: string;
};
/** Counts by outcome. Each `index` in `refused` counts from the start of the input. */
export type ProfilesWritten = Pick<Summary, "changed" | "unchanged" | "superseded" | "refused">;
/** Send all profiles and add up the responses. */
export declare function sendProfiles(post: (profiles: object[]) => Promise<Summary>, rows: Rows<MemberProfile>): Promise<ProfilesWritten>;
export {};
