// Made by `make typescript` from f0130793f138e298
import { type Http } from "./exchange.js";
import { type Call } from "./regions.js";
/** Probe the failed regions that a call passed over. */
export declare function startProbes(http: Http, call: Call): void;
