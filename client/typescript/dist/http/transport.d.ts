// Made by `make typescript` from 8e026af16966315e
import type { Id } from "../ids.js";
import type { After, Reading, Written } from "../types.js";
import { ActiveCalls } from "./active-calls.js";
import { type Http } from "./exchange.js";
import { type Kind } from "./lanes.js";
import { Call } from "./regions.js";
export type Query = Record<string, string | number | boolean | undefined>;
export type Options = {
    body?: unknown;
    query?: Query;
    repeatable?: boolean;
    /** Fail instead of waiting longer than this between attempts. */
    waitMaxMs?: number;
    timeoutMs?: number;
};
/** Errors that may no longer apply once the `after` write arrives. */
export declare const MAY_CHANGE: string[];
export declare const READS_PATH = "/v1/ranks";
/** Runs before each attempt, and throws to prevent it. */
export type Guard = () => Promise<void>;
type CallOptions = Options & {
    writes?: boolean;
    ranks?: boolean;
    retryRateLimited?: boolean;
};
type Settings = {
    token?: string | undefined;
    timeoutMs: number;
    afterMs: number;
    http: Http;
};
/** The agents of all regions. `checkOpen` runs before each attempt, and throws to prevent it. */
export declare class Transport {
    #private;
    /** Every public method except streams must be tracked here before its first `await`. */
    activeCalls: ActiveCalls;
    readonly timeoutMs: number;
    readonly afterMs: number;
    constructor(urls: string[], settings: Settings, checkOpen: () => void);
    /** A transport with the same regions, whose requests name a player. */
    forPlayer(player: Id): Transport;
    /** Begin a call. `first` is the URL of the preferred region. */
    call(options?: CallOptions, first?: string): Call;
    /** Retry until a request succeeds, and return the response JSON. */
    answer(call: Call, method: string, where: string, options: Options & {
        kind?: Kind;
    }, guard?: Guard): Promise<any>;
    /** Read, after a write if one is given. If that does not arrive, reads of `ranks` continue without it. */
    read(given: After, method: string, where: string, options: Options, ranks?: boolean): Promise<any>;
    /** Yield each `top` event of a live stream, once it includes `write` or `afterMs` has passed. */
    stream(where: string, query: Query, write: Reading["after"]): AsyncGenerator<any>;
}
/** The path of a resource, with each part escaped. */
export declare function path(...parts: string[]): string;
/** Whether a request needs the agent's disk. */
export declare function isWrite(method: string, where: string): boolean;
/** The query string, with its `?`. Undefined values are omitted. */
export declare function search(query: Query): string;
/** The write that a read is to include, and the region that accepted it. */
export declare function sought(after?: Reading["after"]): Pick<Written, "position" | "region">;
export {};
