// Made by `make typescript` from d18b7218fe933ae7
/** Definitions of boards, and their windows. Changes require the admin scope. */
import { ModerationMethods } from "./moderation.js";
import { path } from "./transport.js";
export class BoardMethods extends ModerationMethods {
    /** Create a board or replace its definition. Repeating a definition has no effect. */
    async define(board, definition) {
        return this.request("PUT", path("boards", board), { body: expanded(definition) });
    }
    /** Change only the named fields of a board's definition. */
    async update(board, changes) {
        return this.request("PATCH", path("boards", board), { body: expanded(changes) });
    }
    /** A board's definition and current windows. */
    async board(board) {
        return this.request("GET", path("boards", board));
    }
    /** Yield the boards that the token can access, in name order. */
    boards() {
        return this.itemsByOffset("/v1/boards", "boards", {});
    }
    /** Yield a board's open and past windows, in definition order and then newest first. */
    async *windows(board, query = {}) {
        yield* this.itemsByOffset(path("boards", board, "windows"), "windows", query);
    }
}
/** Expand windows that are given by name alone. */
function expanded(definition) {
    if (!definition.windows)
        return definition;
    const windows = definition.windows.map((name) => (typeof name === "string" ? { name } : name));
    return { ...definition, windows };
}
