// Made by `make typescript` from 5899c1ea972744a1
/** Chooses between `node:http` and `fetch`. In any doubt it chooses `fetch`, which is only slower. */
import { type Fetch } from "./fetch-http.js";
import type { Http } from "./http.js";
/** For each `fetch` from `withCaFile`, the connections that it wraps. The client uses them directly. */
export declare const wrappedHttp: WeakMap<Fetch, Http>;
/** How a client sends its requests, given its `fetch` option. */
export declare function chooseHttp(fetch: Fetch | undefined): Http;
