// Made by `make typescript` from 9f87a9c6d5d1596e
import type { Query } from "../http/transport.js";
/**
 * With `rank: true`, a write returns the member's new `rank` in the board's first window. Pass a
 * window's name or ID for another. The result has no `rank` if the write was queued, the member is
 * not ranked there, or ranks are unavailable. The write succeeds nevertheless. If none of its boards
 * has that window, nothing is written, and it throws `unknown_window`.
 */
export type Ranking = {
    rank?: boolean | string | undefined;
    /** Also return this many `neighbors` on each side of the member. Implies `rank`. */
    around?: number | undefined;
    /** Add the `profile` of the member and of each neighbor. Implies `rank`. */
    profiles?: boolean | undefined;
};
/** Validate these options of a write, and return their query; undefined if it requests no rank. */
export declare function rankingOf({ rank, around, profiles }: Ranking): Query | undefined;
/** The query parameters of one attempt of a write, whose call ends at `endsAt`. */
export declare function rankQuery(ranking: Query | undefined, endsAt: number): Query;
