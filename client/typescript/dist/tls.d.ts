// Made by `make typescript` from a61fa0201e8d090f
import type { Fetch } from "./http.js";
/**
 * Trust only the certificates in a PEM file: `new Client(urls, { fetch: withCaFile("ca.pem") })`.
 * Redirects of GET requests are not followed.
 */
export declare function withCaFile(caFile: string): Fetch;
