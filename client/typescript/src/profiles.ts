/** Streams profiles to the batch route. */
import type { components } from "../api.js";
import { Refused, passes } from "./errors.js";
import { type Rows, batches } from "./importing.js";

type Schemas = components["schemas"];
type Summary = Schemas["ProfileSummary"];
export type Profile = Schemas["Profile"];
export type MemberProfile = Schemas["MemberProfile"];
/** The result of setting or deleting a profile. Pass it as `after` like any other write. */
export type ProfileWritten = Schemas["ProfileReceipt"] & { region: string };
/** Counts by outcome. Each `index` in `refused` counts from the start of the input. */
export type ProfilesWritten = Pick<Summary, "changed" | "unchanged" | "superseded" | "refused">;

const BATCH_PROFILES = 250; // stays below the limit on a request's `data`

/** Send all profiles and add up the responses. */
export async function sendProfiles(
  post: (profiles: object[]) => Promise<Summary>,
  rows: Rows<MemberProfile>,
): Promise<ProfilesWritten> {
  const sum: ProfilesWritten = { changed: 0, unchanged: 0, superseded: 0, refused: [] };
  let sent = 0;
  for await (const batch of batches(rows, BATCH_PROFILES)) {
    const response = await post(batch);
    sum.changed += response.changed;
    sum.unchanged += response.unchanged;
    sum.superseded += response.superseded;
    for (const problem of response.refused) {
      const error = new Refused({ ...problem, definite: false }, 0, 1_000);
      if (passes(error)) throw error;
      sum.refused.push({ ...problem, index: sent + problem.index });
    }
    sent += batch.length;
  }
  return sum;
}
