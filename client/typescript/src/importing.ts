/** Streams rows to an import route in batches. */
import { passes, refusal } from "./errors.js";
import { withIds } from "./ids.js";
import type { Schemas } from "./types.js";

type Problem = Schemas["EntryProblem"];
type Summary = Schemas["ImportSummary"];
export type Rows<Row> = Iterable<Row> | AsyncIterable<Row>;
/** Row counts of an import. The indexes in `refused` and `groups_kept` count from the start of the input. */
export type Imported = Pick<
  Summary,
  "window" | "imported" | "unchanged" | "superseded" | "closed" | "refused" | "groups_kept"
>;

const BATCH_ROWS = 1_000;

/** Send all rows and add up the responses. */
export async function importRows(
  post: (entries: object[], window?: string) => Promise<Summary>,
  rows: Rows<object>,
  window: string | null,
): Promise<Imported> {
  const sum: Imported = { window, imported: 0, unchanged: 0, superseded: 0, closed: {}, refused: [], groups_kept: [] };
  let sent = 0;
  for await (const batch of batches(rows)) {
    const response = await post(batch, sum.window ?? undefined);
    sum.window = response.window; // an ID, so that `day` does not move at midnight
    sum.imported += response.imported;
    sum.unchanged += response.unchanged;
    sum.superseded += response.superseded;
    for (const [closed, count] of Object.entries(response.closed))
      sum.closed[closed] = (sum.closed[closed] ?? 0) + count;
    sum.refused.push(...rejectedRows(response.refused, sent));
    sum.groups_kept.push(...response.groups_kept.map((index) => sent + index));
    sent += batch.length;
  }
  return sum;
}

/** The rejected rows of one batch, by input position. Throws if one of them failed temporarily. */
export function rejectedRows(problems: Problem[], firstIndex: number): Problem[] {
  const error = problems.map((problem) => refusal({ ...problem, definite: false })).find(passes);
  if (error) throw error;
  return problems.map((problem) => ({ ...problem, index: firstIndex + problem.index }));
}

/** Group rows into requests, and convert their IDs. */
export async function* batches(rows: Rows<object>, size = BATCH_ROWS): AsyncGenerator<object[]> {
  const batch: object[] = [];
  for await (const row of rows) if (batch.push(withIds(row)) === size) yield batch.splice(0);
  if (batch.length) yield batch;
}
