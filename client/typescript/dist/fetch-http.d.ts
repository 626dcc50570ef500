// Made by `make typescript` from 2af2057ee21e78e3
/** HTTP through `fetch`, which every host has. */
import type { Http } from "./http.js";
/** The subset of `fetch` that the client uses. */
export type Fetch = (url: string, request: RequestInit) => Promise<Response>;
export declare function fetchHttp(fetch: Fetch): Http;
