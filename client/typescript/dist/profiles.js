// Made by `make typescript` from 36a59f3989291ea3
import { Refused, passes } from "./errors.js";
import { batches } from "./importing.js";
const BATCH_PROFILES = 250; // stays below the limit on a request's `data`
/** Send all profiles and add up the responses. */
export async function sendProfiles(post, rows) {
    const sum = { changed: 0, unchanged: 0, superseded: 0, refused: [] };
    let sent = 0;
    for await (const batch of batches(rows, BATCH_PROFILES)) {
        const response = await post(batch);
        sum.changed += response.changed;
        sum.unchanged += response.unchanged;
        sum.superseded += response.superseded;
        for (const problem of response.refused) {
            const error = new Refused({ ...problem, definite: false }, 0, 1_000);
            if (passes(error))
                throw error;
            sum.refused.push({ ...problem, index: sent + problem.index });
        }
        sent += batch.length;
    }
    return sum;
}
