/** What the JavaScript host allows. */

/**
 * Whether timers and connections belong to the incoming request that created them, as on Cloudflare
 * Workers. Such a host may drop them when that request ends, without running `finally` blocks.
 */
export const IS_REQUEST_SCOPED = "WebSocketPair" in globalThis;

/** Hosts that imitate Node or embed it, such as Electron, but have a `fetch` of their own. */
const HAS_OWN_FETCH = IS_REQUEST_SCOPED || ["Deno", "Bun", "document"].some((name) => name in globalThis);

/**
 * Loads a built-in module without an import that bundlers would try to resolve. Undefined on other
 * hosts than Node, and before Node 20.16 and 22.3.
 */
export const loadNodeModule: ((name: string) => any) | undefined = HAS_OWN_FETCH
  ? undefined
  : (globalThis as any).process?.getBuiltinModule;
