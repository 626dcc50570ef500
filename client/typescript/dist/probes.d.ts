// Made by `make typescript` from 3f7751ba5c51e4a2
import { type Http } from "./http.js";
import { type Call } from "./regions.js";
/** Probe the failed regions that a call passed over. */
export declare function startProbes(http: Http, call: Call): void;
