// Made by `make typescript` from fd6bbfc238721ba1
import type { Reading, Schemas, Scored } from "../types.js";
import { ModerationMethods } from "./moderation.js";
export type Board<S = number> = Scored<Schemas["BoardAnswer"], S>;
export type Definition = Omit<Schemas["Definition"], "windows" | "members"> & {
    windows?: (string | Schemas["WindowSpec"])[];
    members?: Schemas["MemberKind"];
};
/** Fields to change in a definition. `null` restores a default; `windows` replaces the list. */
export type BoardChanges = {
    [K in keyof Definition]?: Definition[K] | null;
};
export type FamilyBoard = Schemas["FamilyBoard"];
export type WindowState = Schemas["WindowState"];
export declare class BoardMethods extends ModerationMethods {
    /**
     * Create a board if it is missing or retired. An existing board is returned unchanged. Throws
     * `board_conflict` if an option that cannot be changed differs, such as `order`. A name such as
     * `track.*` creates a family, whose boards need no creation.
     */
    create<S = number>(board: string, definition: Definition): Promise<Board<S>>;
    /**
     * Create a board or replace its definition. Throws `board_conflict` if that would lose scores,
     * final standings, tiers or a review; `update` removes them deliberately. At start-up, use
     * `create`, which keeps the changes of operators.
     */
    define<S = number>(board: string, definition: Definition): Promise<Board<S>>;
    /** Change only the named fields of a board's definition. */
    update<S = number>(board: string, changes: BoardChanges): Promise<Board<S>>;
    /** A board's definition and current windows. */
    board<S = number>(board: string): Promise<Board<S>>;
    /** Yield the boards that the token can access in name order, optionally by name prefix. */
    boards<S = number>(given?: {
        prefix?: string;
    }): AsyncGenerator<Board<S>>;
    /**
     * Yield the boards of a family, such as `track.*`, that have ranks in a window. They are in name
     * order. `prefix` is the start of their full names, such as `track.8f`.
     */
    familyBoards(family: string, given?: Reading & {
        prefix?: string;
    }): AsyncGenerator<FamilyBoard>;
    /** Yield a board's open and past windows, in definition order and then newest first. */
    windows(board: string, query?: {
        generation?: number;
    }): AsyncGenerator<WindowState>;
}
