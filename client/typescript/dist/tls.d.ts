// Made by `make typescript` from 15d37cde0512ea6c
import type { Fetch } from "./http.js";
/**
 * Trust only the certificates in a PEM file: `new Client(urls, { fetch: withCaFile("ca.pem") })`.
 * The file is read for each request, so the CA can be replaced. Redirects of GET requests are not
 * followed.
 */
export declare function withCaFile(caFile: string): Fetch;
