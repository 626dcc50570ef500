// Made by `make typescript` from 71f294f5b10dc4ff
/** Errors, and which of them another try can change. */
import type { components } from "../api.js";
type Schemas = components["schemas"];
export type Entry = Schemas["BoardEntry"];
/** `entry` is that of a write which failed: given to `write` again, it counts once. */
export declare class TallyringError extends Error {
    entry?: Entry;
}
/** No region answered in time. */
export declare class Unreachable extends TallyringError {
}
/** Too many entries wait already: these were not taken. */
export declare class OutboxFull extends TallyringError {
}
/** A region refused the request; `code` says why, as docs/errors.md lists them. */
export declare class Refused extends TallyringError {
    readonly problem: Partial<Schemas["Problem"]>;
    readonly status: number;
    readonly retryAfterMs: number;
    readonly code: string;
    constructor(problem: Partial<Schemas["Problem"]>, status: number, retryAfterMs: number);
}
/** Whether a later try, or another region, may do. */
export declare function passes(error: unknown): boolean;
export {};
