/** Chooses between `node:http` and `fetch`. In any doubt it chooses `fetch`, which is only slower. */
import { type Fetch, fetchHttp } from "./fetch-http.js";
import { loadNodeModule } from "./host.js";
import type { Http } from "./http.js";
import { nodeHttp } from "./node-http.js";

/** Stack traces and the source of Node's own `fetch` name this module. */
const NODE_UNDICI = "internal/deps/undici/undici";
/** Where all copies of undici keep the dispatcher of `fetch`, in versions 1 and 2 of its interface. */
const DISPATCHER_SLOTS = [1, 2].map((version) => Symbol.for(`undici.globalDispatcher.${version}`));
const DEFAULT_DISPATCHERS = ["Agent", "Dispatcher1Wrapper"];
/** Tracing libraries observe `fetch` through this diagnostics channel. */
const FETCH_CHANNEL = "undici:request:create";

/** For each `fetch` from `withCaFile`, the connections that it wraps. The client uses them directly. */
export const wrappedHttp = new WeakMap<Fetch, Http>();

const globalFetchHttp = fetchHttp((url, request) => globalThis.fetch(url, request));
const verdicts = new WeakMap<object, boolean>();
let sharedNodeHttp: Http | undefined;

/** How a client sends its requests, given its `fetch` option. */
export function chooseHttp(fetch: Fetch | undefined): Http {
  if (fetch) return wrappedHttp.get(fetch) ?? fetchHttp(fetch);
  if (!loadNodeModule) return globalFetchHttp;
  const direct = (sharedNodeHttp ??= nodeHttp({
    http: loadNodeModule("node:http"),
    https: loadNodeModule("node:https"),
    zlib: loadNodeModule("node:zlib"),
  }));
  const channel = loadNodeModule("node:diagnostics_channel").channel(FETCH_CHANNEL);
  // A program may customize `fetch` after it has created the client, so each request checks again.
  return (url, request, abort) => {
    const http = channel.hasSubscribers || isFetchCustomized() ? globalFetchHttp : direct;
    return http(url, request, abort);
  };
}

/** Whether `fetch` is replaced, or has a dispatcher such as a proxy, a mock or a private CA. */
function isFetchCustomized(): boolean {
  if (globalThis.fetch && !cached(isNodeFetch, globalThis.fetch)) return true;
  return DISPATCHER_SLOTS.some((slot) => {
    const dispatcher = (globalThis as any)[slot];
    return dispatcher && !cached(isDefaultDispatcher, dispatcher);
  });
}

function cached(check: (value: any) => boolean, value: object): boolean {
  if (!verdicts.has(value)) verdicts.set(value, check(value));
  return verdicts.get(value)!;
}

/** Comparing with a saved `fetch` would miss replacements that precede this module's import. */
function isNodeFetch(fetch: Fetch): boolean {
  return String(fetch).includes(NODE_UNDICI);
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
