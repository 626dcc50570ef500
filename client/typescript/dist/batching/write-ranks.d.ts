// Made by `make typescript` from 4fa6fc799965c7f1
import type { Query } from "../http/transport.js";
/**
 * With `rank: true`, a write returns the member's new `rank` in the board's first window. Pass a
 * window's name or ID for another. The result has no `rank` if the write was queued, the member is
 * not ranked there, or ranks are unavailable. The write succeeds nevertheless. If none of its boards
 * has that window, nothing is written, and it throws `unknown_window`.
 */
export type Ranking = {
    rank?: boolean | string | undefined;
};
/** Validate the `rank` option. */
export declare function rankOf({ rank }: Ranking): boolean | string;
/** The query parameters of a write with this `rank` option, whose call ends at `endsAt`. */
export declare function rankQuery(rank: boolean | string, endsAt: number): Query;
