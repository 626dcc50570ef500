/** IDs of members, actors, counters, idempotency keys and groups. Agents store them as text. */
import { invalid } from "./errors.js";

/** A string, a safe integer or a bigint. 42 and "42" are the same ID; results contain the string. */
export type Id = string | number | bigint;
const ID_FIELDS = ["member", "actor", "key", "group_of", "tier"] as const;
type Widened = Record<(typeof ID_FIELDS)[number], Id> & {
  members: Id[];
  groups: Record<string, Id | null>;
};
/** A row whose ID fields accept any `Id`. */
export type WithIds<Row> = { [K in keyof Row]: Row[K] | (K extends keyof Widened ? Widened[K] : never) };
/**
 * An exported request, whose IDs programs both set to any `Id` and read as strings. Only `any` allows
 * both, so methods declare their parameters with `WithIds`, which is checked.
 */
export type WithAnyIds<Row> = {
  [K in keyof Row]: K extends "members" ? any[] | null : K extends (typeof ID_FIELDS)[number] ? any : Row[K];
};

/** Convert an ID to text, or throw `malformed`. The agent checks its length and characters. */
export function toId(field: string, value: unknown): string {
  if (typeof value === "string") return value;
  if (typeof value === "bigint" || Number.isSafeInteger(value)) return String(value);
  const json = (value as { toJSON?: () => unknown } | null)?.toJSON?.(); // such as a database's ID class
  if (typeof json === "string") return json;
  throw invalid(field, "a string, a safe integer or a bigint", value);
}

/** Copy a row or a query, and apply `toId` to the ID fields that are not null or undefined. */
export function withIds(fields: object): any {
  const row = { ...((fields as any)?.toJSON?.() ?? fields) };
  for (const field of ID_FIELDS) if (row[field] != null) row[field] = toId(field, row[field]);
  if (Array.isArray(row.members)) row.members = row.members.map((id: Id) => toId("members", id));
  if (row.groups && typeof row.groups === "object") {
    row.groups = { ...(row.groups.toJSON?.() ?? row.groups) };
    for (const [name, group] of Object.entries(row.groups))
      if (group != null) row.groups[name] = toId(`groups.${name}`, group);
  }
  return row;
}
