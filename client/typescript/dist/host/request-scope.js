// Made by `make typescript` from 05dd5e0021cd917a
/** What the JavaScript host allows. */
/**
 * Whether timers and connections belong to the incoming request that created them, as on Cloudflare
 * Workers. Such a host may drop them when that request ends, without running `finally` blocks.
 */
export const IS_REQUEST_SCOPED = "WebSocketPair" in globalThis;
