// Made by `make typescript` from 343e2c11d904fcb3
import type { Schemas } from "./types.js";
type Problem = Schemas["EntryProblem"];
type Summary = Schemas["ImportSummary"];
export type Rows<Row> = Iterable<Row> | AsyncIterable<Row>;
/** Row counts of an import. The indexes in `refused` and `groups_kept` count from the start of the input. */
export type Imported = Pick<Summary, "window" | "imported" | "unchanged" | "superseded" | "closed" | "refused" | "groups_kept">;
/** Send all rows and add up the responses. */
export declare function importRows(post: (entries: object[], window?: string) => Promise<Summary>, rows: Rows<object>, window: string | null): Promise<Imported>;
/** The rejected rows of one batch, by input position. Throws if one of them failed temporarily. */
export declare function rejectedRows(problems: Problem[], firstIndex: number): Problem[];
/** Group rows into requests, and convert their IDs. */
export declare function batches(rows: Rows<object>, size?: number): AsyncGenerator<object[]>;
export {};
