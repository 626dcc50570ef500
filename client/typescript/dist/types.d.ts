// Made by `make typescript` from 79337c71f3771fe2
/** Types that several groups of methods share. */
import type { components } from "../api.js";
export type Schemas = components["schemas"];
/** A number, or values by name on boards with `columns`. */
export type Score = number | Record<string, number>;
/** A response whose scores have type S: `top<{ points: number }>("league")` for columns. */
export type Scored<T, S> = unknown extends T ? T : [Score] extends [T] ? S | Extract<T, null | undefined> : ScoredFields<T, S>;
type ScoredFields<T, S> = T extends object ? {
    [K in keyof T]: Scored<T[K], S>;
} : T;
/**
 * The result of a write. If `queued`, it is in the outbox and has no score or position yet.
 * `region` is the URL of the agent that accepted it; reads with `after` try it first.
 */
export type Written<S = number> = Scored<Schemas["EntryAnswer"], S> & {
    position?: string;
    region?: string;
    queued?: boolean;
};
/** `includes_after` is false if waiting for the `after` write timed out. */
export type Read = {
    includes_after: boolean;
};
/** Read options. Pass a write's result as `after` to read your own write. */
export type Reading = {
    window?: string;
    after?: Pick<Written, "position" | "region"> | string;
};
/** The options of reads that have no window. */
export type After = Pick<Reading, "after">;
export {};
