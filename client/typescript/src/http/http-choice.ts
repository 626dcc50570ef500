/** Chooses between `node:http` and `fetch`. In any doubt it chooses `fetch`, which is only slower. */
import type { Http } from "./exchange.js";
import { type Fetch, fetchHttp } from "./fetch-http.js";
import { nodeHttp } from "./node-http.js";

/** Stack traces and the source of Node's own `fetch` name this module. */
const NODE_UNDICI = "internal/deps/undici/undici";
/** The source of a built-in `fetch`, as in browsers. */
const NATIVE_FETCH = /^function fetch\(\) \{\s*\[native code\]/;
/** Where all copies of undici keep the dispatcher of `fetch`, in versions 1 and 2 of its interface. */
const DISPATCHER_SLOTS = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`));
const DEFAULT_DISPATCHERS = ["Agent", "Dispatcher1Wrapper"];
/** Tracing libraries observe `fetch` through this diagnostics channel. */
const FETCH_CHANNEL = "undici:request:create";

/** For each `fetch` from `withCaFile`, the connections that it wraps. The client uses them directly. */
export const wrappedHttp = new WeakMap<Fetch, Http>();

const globalFetchHttp = fetchHttp((url, request) => globalThis.fetch(url, request));
const originOf = memoized(originOfFetch);
const isDefault = memoized(isDefaultDispatcher);
/** Undefined until it is first needed, and null if it cannot be loaded. */
let node: { http: Http; fetchChannel: { hasSubscribers: boolean } } | null | undefined;

/** How a client sends its requests, given its `fetch` option. */
export function chooseHttp(fetch: Fetch | undefined): Http {
  if (fetch) return wrappedHttp.get(fetch) ?? fetchHttp(fetch);
  // A program may customize `fetch` after it has created the client, so each request checks again.
  return (url, request, abort) => {
    const direct = isNodeFetchUnchanged() ? loadNode()?.http : undefined;
    return (direct ?? globalFetchHttp)(url, request, abort);
  };
}

/** Whether a program's code may see the requests, and add headers that belong to one caller. */
export function isFetchCustomized(option: Fetch | undefined): boolean {
  if (option && !wrappedHttp.has(option)) return true;
  if (globalThis.fetch && originOf(globalThis.fetch) === "native") return false;
  return !isNodeFetchUnchanged();
}

/** False on other hosts, and if `fetch` is replaced, traced, or has a dispatcher such as a proxy. */
function isNodeFetchUnchanged(): boolean {
  if (globalThis.fetch && originOf(globalThis.fetch) !== "node") return false;
  if (loadNode()?.fetchChannel.hasSubscribers) return false;
  return DISPATCHER_SLOTS.every((slot) => {
    const dispatcher = (globalThis as any)[slot];
    return !dispatcher || isDefault(dispatcher);
  });
}

/**
 * Load built-in modules without an import that bundlers would try to resolve. That fails before Node
 * 20.16 and 22.3, and in sandboxes, whose `getBuiltinModule` may exist but throw.
 */
function loadNode(): typeof node {
  if (node !== undefined) return node;
  try {
    const load = (name: string) => (globalThis as any).process.getBuiltinModule(`node:${name}`);
    node = {
      http: nodeHttp({ http: load("http"), https: load("https"), zlib: load("zlib") }),
      fetchChannel: load("diagnostics_channel").channel(FETCH_CHANNEL),
    };
  } catch {
    node = null;
  }
  return node;
}

function memoized<Key extends object, Value>(compute: (key: Key) => Value): (key: Key) => Value {
  const values = new WeakMap<Key, Value>();
  return (key) => {
    if (!values.has(key)) values.set(key, compute(key));
    return values.get(key)!;
  };
}

/** Comparing with a saved `fetch` would miss replacements that precede this module's import. */
function originOfFetch(fetch: Fetch): "node" | "native" | "unknown" {
  const source = String(fetch);
  if (source.includes(NODE_UNDICI)) return "node";
  // A bound function also has no source, but another name.
  return fetch.name === "fetch" && NATIVE_FETCH.test(source) ? "native" : "unknown";
}

/**
 * A program's own `Agent`, from the undici package, has the same class name as Node's default one.
 * So this provokes an argument error, which sends nothing, and checks where that was thrown.
 */
function isDefaultDispatcher(dispatcher: any): boolean {
  const type = dispatcher.constructor;
  if (!DEFAULT_DISPATCHERS.includes(type?.name)) return false;
  if (dispatcher.dispatch !== type.prototype.dispatch) return false; // it has interceptors
  try {
    dispatcher.dispatch();
  } catch (error: any) {
    const [_message, topFrame] = String(error?.stack).split("\n");
    return topFrame?.includes(NODE_UNDICI) ?? false;
  }
  return false;
}
