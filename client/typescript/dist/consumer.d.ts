// Made by `make typescript` from d8d7546ffeac1654
import type { Final, FinalMethods } from "./methods/finals.js";
import type { Schemas, Scored } from "./types.js";
type Row<S> = Scored<Schemas["FinalEntry"], S>;
type Text = string | null | undefined;
/** A store such as a Redis client or a `Map`. Its methods may return promises. */
export type Store = {
    get(key: string): Text | Promise<Text>;
    set(key: string, value: string): unknown;
};
/** One member's result in one version. */
export type FinalResult<S = number> = {
    final: Final;
    member: string;
    /** Null if a revision has removed the member. */
    row: Row<S> | null;
    /** The row that was last yielded for this member and window, if any. */
    previous: Row<S> | null;
    /** Unique for the member, window and version; use it as an idempotency key. */
    key: string;
};
/** Yield the results up to the end of the feed. */
export declare function consume(client: FinalMethods, store: Store, name: string, board?: string): AsyncGenerator<FinalResult<any>>;
export {};
