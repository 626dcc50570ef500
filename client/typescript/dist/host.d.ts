// Made by `make typescript` from a40674547e97514e
/** What the JavaScript host allows. */
/**
 * Whether timers and connections belong to the incoming request that created them, as on Cloudflare
 * Workers. Such a host may drop them when that request ends, without running `finally` blocks.
 */
export declare const IS_REQUEST_SCOPED: boolean;
/**
 * Loads a built-in module without an import that bundlers would try to resolve. Undefined on other
 * hosts than Node, and before Node 20.16 and 22.3.
 */
export declare const loadNodeModule: ((name: string) => any) | undefined;
