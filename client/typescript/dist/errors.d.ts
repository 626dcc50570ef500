// Made by `make typescript` from df11deebb6f285fe
/** Error types, and which errors are retryable. */
import type { Schemas } from "./types.js";
export type Entry = Schemas["BoardEntry"];
/** Base class of client errors. */
export declare class TallyringError extends Error {
    /** The entries of a failed write that were not accepted. Pass them to `write` to retry safely. */
    entries?: Entry[];
    /** The first of `entries`. */
    entry?: Entry;
}
/** No region responded in time. */
export declare class Unreachable extends TallyringError {
    /** True if nothing was stored; false if that is unknown, or only some entries were. */
    definite: boolean;
}
/** This client had more calls than it could send in time, and this one was still waiting. */
export declare class Overloaded extends Unreachable {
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
    /** With `final_deleted` from `finalResults`, the windows that it skipped. */
    missed?: string[];
    constructor(problem: Partial<Schemas["Problem"]>, status: number, retryAfterMs: number);
}
/** A queued entry that cannot count, and the reason. */
export type Rejection = {
    entry: Entry;
    error: Refused;
};
/** `flush` found queued entries that cannot count. All other entries were delivered. */
export declare class EntriesRejected extends TallyringError {
    readonly rejected: Rejection[];
    constructor(rejected: Rejection[], areKept: boolean);
}
/** Whether the request may succeed later or in another region. */
export declare function passes(error: unknown): boolean;
/** Whether an error is independent of the content of its request. */
export declare function isRegional(error: TallyringError): boolean;
/** A copy that another caller can change. */
export declare function copyOf(error: TallyringError): TallyringError;
/** The error of a problem document that arrived inside a successful response. */
export declare function refusal(problem: Partial<Schemas["Problem"]>): Refused;
/** The error for an argument that is rejected before anything is sent or queued. */
export declare function invalid(field: string, expected: string, value: unknown): Refused;
/** The error of a read whose `after` write did not arrive in time. */
export declare function late(): Refused;
