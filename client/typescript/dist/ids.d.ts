// Made by `make typescript` from 7059234a052504f4
/** A string, a safe integer or a bigint. 42 and "42" are the same ID; results contain the string. */
export type Id = string | number | bigint;
declare const ID_FIELDS: readonly ["member", "actor", "key", "group_of", "tier"];
type Widened = Record<(typeof ID_FIELDS)[number], Id> & {
    members: Id[];
    groups: Record<string, Id | null>;
};
/** A row whose ID fields accept any `Id`. */
export type WithIds<Row> = {
    [K in keyof Row]: Row[K] | (K extends keyof Widened ? Widened[K] : never);
};
/**
 * An exported request, whose IDs programs both set to any `Id` and read as strings. Only `any` allows
 * both, so methods declare their parameters with `WithIds`, which is checked.
 */
export type WithAnyIds<Row> = {
    [K in keyof Row]: K extends "members" ? any[] | null : K extends (typeof ID_FIELDS)[number] ? any : Row[K];
};
/** Convert an ID to text, or throw `malformed`. The agent checks its length and characters. */
export declare function toId(field: string, value: unknown): string;
/** Copy a row or a query, and apply `toId` to the ID fields that are not null or undefined. */
export declare function withIds(fields: object): any;
export {};
