// Made by `make typescript` from fd6bbfc238721ba1
/** Definitions of boards, and their windows. Changes require the admin scope. */
import { path } from "../http/transport.js";
import { ModerationMethods } from "./moderation.js";
export class BoardMethods extends ModerationMethods {
    /**
     * Create a board if it is missing or retired. An existing board is returned unchanged. Throws
     * `board_conflict` if an option that cannot be changed differs, such as `order`. A name such as
     * `track.*` creates a family, whose boards need no creation.
     */
    async create(board, definition) {
        return this.request("POST", path("boards", board), { body: expanded(definition) });
    }
    /**
     * Create a board or replace its definition. Throws `board_conflict` if that would lose scores,
     * final standings, tiers or a review; `update` removes them deliberately. At start-up, use
     * `create`, which keeps the changes of operators.
     */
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
    /** Yield the boards that the token can access in name order, optionally by name prefix. */
    boards(given = {}) {
        return this.itemsByOffset("/v1/boards", "boards", { prefix: given.prefix });
    }
    /**
     * Yield the boards of a family, such as `track.*`, that have ranks in a window. They are in name
     * order. `prefix` is the start of their full names, such as `track.8f`.
     */
    async *familyBoards(family, given = {}) {
        yield* this.itemsByCursor(path("boards", family, "boards"), "boards", given, true, { prefix: given.prefix });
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
