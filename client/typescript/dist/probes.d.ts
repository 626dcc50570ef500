// Made by `make typescript` from 09348114cfdfc2cb
import type { Fetch } from "./http.js";
import { type Call } from "./regions.js";
/** Probe the failed regions that a call passed over. */
export declare function startProbes(fetch: Fetch, call: Call): void;
