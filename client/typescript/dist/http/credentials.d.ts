// Made by `make typescript` from 8e94cb8a2219ab07
/** Keeps the credentials in region URLs out of errors, log lines and results. */
import type { Http } from "./exchange.js";
/** A region's URL without `user:password@`, and the `Authorization` header that replaces that. */
export type Address = {
    url: string;
    authorization?: string;
};
export declare function addressOf(given: string): Address;
/** Add a region's credentials to its requests. A token takes precedence. */
export declare function withCredentials(http: Http, addresses: Address[]): Http;
