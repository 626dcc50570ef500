// Made by `make typescript` from bb9dfa16e531a6d2
import type { Fetch } from "./fetch-http.js";
/**
 * Trust only the certificates in a PEM file: `new Client(urls, { fetch: withCaFile("ca.pem") })`.
 * The file is read for each request, so the CA can be replaced.
 */
export declare function withCaFile(caFile: string): Fetch;
