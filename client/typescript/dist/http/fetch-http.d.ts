// Made by `make typescript` from 9ad49af5ba9007a0
/** HTTP through `fetch`, which every host has. */
import type { Http } from "./exchange.js";
/** The subset of `fetch` that the client uses. */
export type Fetch = (url: string, request: RequestInit) => Promise<Response>;
export declare function fetchHttp(fetch: Fetch): Http;
