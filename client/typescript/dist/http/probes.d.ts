// Made by `make typescript` from 7e54799bee496629
import { type Http } from "./exchange.js";
import type { Call } from "./regions.js";
/** Probe the failed regions that a call passed over. */
export declare function startProbes(http: Http, call: Call): void;
