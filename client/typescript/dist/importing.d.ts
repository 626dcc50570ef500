// Made by `make typescript` from 36a59f3989291ea3
/** Streams rows to an import route in batches. */
import type { components } from "../api.js";
type Schemas = components["schemas"];
type Summary = Schemas["ImportSummary"];
export type Rows<Row> = Iterable<Row> | AsyncIterable<Row>;
/** Row counts of an import. Each `index` in `refused` counts from the start of the input. */
export type Imported = Omit<Summary, "board" | "dry_run" | "repeats_live" | "position" | "as_of" | "max_lag_ms">;
/** Send all rows and add up the responses. */
export declare function importRows(post: (entries: object[], window?: string) => Promise<Summary>, rows: Rows<object>, window: string | null): Promise<Imported>;
/** Group rows into requests. */
export declare function batches(rows: Rows<object>, size?: number): AsyncGenerator<object[]>;
export {};
