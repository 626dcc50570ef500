// Made by `make typescript` from 17565ff45c0b66b7
import type { Fetch } from "./http/fetch-http.js";
/**
 * Trust only the certificates in a PEM file: `new Client(urls, { fetch: withCaFile("ca.pem") })`.
 * The file is read for each request, so the CA can be replaced.
 */
export declare function withCaFile(caFile: string): Fetch;
