// Made by `make typescript` from 9d22f6e4c2059b1c
/** The ranks that a write returns, by the rules of client/tallyring/_batching/write_ranks.py. */
import { type Entry } from "../errors.js";
import { type Query, type Transport } from "../http/transport.js";
import type { WrittenEntries } from "./sender.js";
/**
 * With `rank: true`, a write returns the member's new `rank` in the board's first window. Pass a
 * window's name or ID for another. The result has no `rank` if the write was queued, the member is
 * not ranked there, or ranks are unavailable. The write succeeds nevertheless.
 */
export type Ranking = {
    rank?: boolean | string | undefined;
};
/** Validate the `rank` option. */
export declare function rankOf({ rank }: Ranking): boolean | string;
/** Whether the write's own request can return the ranks. */
export declare function fitsInWrite(entries: Entry[], timeoutMs: number): boolean;
/** The query parameters of a write with this `rank` option. */
export declare function rankQuery(rank: boolean | string): Query;
/** Add to `written` the ranks that a read with its position returns within `afterMs`, and before `endsAt`. */
export declare function addRanks(transport: Transport, written: WrittenEntries<unknown>, entries: Pick<Entry, "board" | "member">[], rank: boolean | string, endsAt: number): Promise<void>;
