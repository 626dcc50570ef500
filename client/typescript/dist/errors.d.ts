// Made by `make typescript` from 36a59f3989291ea3
/** Error types, and which errors are retryable. */
import type { components } from "../api.js";
type Schemas = components["schemas"];
export type Entry = Schemas["BoardEntry"];
/** Base class of client errors. After a failed write, pass `entry` to `write` to retry safely. */
export declare class TallyringError extends Error {
    entry?: Entry;
}
/** No region responded in time. */
export declare class Unreachable extends TallyringError {
}
/** A region's TLS certificate is expired, untrusted or issued for another name. Node only. */
export declare class BadCertificate extends Unreachable {
}
/** The outbox or tally is full; the entries were not queued. */
export declare class OutboxFull extends TallyringError {
}
/** A region rejected the request. `code` is the stable error code, or empty for a proxy. */
export declare class Refused extends TallyringError {
    readonly problem: Partial<Schemas["Problem"]>;
    readonly status: number;
    readonly retryAfterMs: number;
    readonly code: string;
    constructor(problem: Partial<Schemas["Problem"]>, status: number, retryAfterMs: number);
}
/** Whether the request may succeed later or in another region. */
export declare function passes(error: unknown): boolean;
export {};
