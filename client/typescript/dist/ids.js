// Made by `make typescript` from 7059234a052504f4
/** IDs of members, actors, counters, idempotency keys and groups. Agents store them as text. */
import { invalid } from "./errors.js";
const ID_FIELDS = ["member", "actor", "key", "group_of", "tier"];
/** Convert an ID to text, or throw `malformed`. The agent checks its length and characters. */
export function toId(field, value) {
    if (typeof value === "string")
        return value;
    if (typeof value === "bigint" || Number.isSafeInteger(value))
        return String(value);
    const json = value?.toJSON?.(); // such as a database's ID class
    if (typeof json === "string")
        return json;
    throw invalid(field, "a string, a safe integer or a bigint", value);
}
/** Copy a row or a query, and apply `toId` to the ID fields that are not null or undefined. */
export function withIds(fields) {
    const row = { ...(fields?.toJSON?.() ?? fields) };
    for (const field of ID_FIELDS)
        if (row[field] != null)
            row[field] = toId(field, row[field]);
    if (Array.isArray(row.members))
        row.members = row.members.map((id) => toId("members", id));
    if (row.groups && typeof row.groups === "object") {
        row.groups = { ...(row.groups.toJSON?.() ?? row.groups) };
        for (const [name, group] of Object.entries(row.groups))
            if (group != null)
                row.groups[name] = toId(`groups.${name}`, group);
    }
    return row;
}
