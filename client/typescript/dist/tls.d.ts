// Made by `make typescript` from 457e966d2ee18202
import type { Fetch } from "./http.js";
/**
 * Trust only the certificates in a PEM file: `new Client(urls, { fetch: withCaFile("ca.pem") })`.
 * The file is read for each request, so the CA can be replaced. Redirects of GET requests are not
 * followed.
 */
export declare function withCaFile(caFile: string): Fetch;
