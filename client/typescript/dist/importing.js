// Made by `make typescript` from 36a59f3989291ea3
import { Refused, passes } from "./errors.js";
const BATCH_ROWS = 1_000;
/** Send all rows and add up the responses. */
export async function importRows(post, rows, window) {
    const sum = { window, imported: 0, unchanged: 0, superseded: 0, closed: {}, refused: [] };
    let sent = 0;
    for await (const batch of batches(rows)) {
        const response = await post(batch, sum.window ?? undefined);
        sum.window = response.window; // an ID, so that `day` does not move at midnight
        sum.imported += response.imported;
        sum.unchanged += response.unchanged;
        sum.superseded += response.superseded;
        for (const [closed, count] of Object.entries(response.closed))
            sum.closed[closed] = (sum.closed[closed] ?? 0) + count;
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
/** Group rows into requests. */
export async function* batches(rows, size = BATCH_ROWS) {
    const batch = [];
    for await (const row of rows)
        if (batch.push(row) === size)
            yield batch.splice(0);
    if (batch.length)
        yield batch;
}
