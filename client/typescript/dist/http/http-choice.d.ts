// Made by `make typescript` from 3bb4d107e4359bf0
/** Chooses between `node:http` and `fetch`. In any doubt it chooses `fetch`, which is only slower. */
import type { Http } from "./exchange.js";
import { type Fetch } from "./fetch-http.js";
/** For each `fetch` from `withCaFile`, the connections that it wraps. The client uses them directly. */
export declare const wrappedHttp: WeakMap<Fetch, Http>;
/** How a client sends its requests, given its `fetch` option. */
export declare function chooseHttp(fetch: Fetch | undefined): Http;
/** Whether a program's code may see the requests, and add headers that belong to one caller. */
export declare function isFetchCustomized(option: Fetch | undefined): boolean;
