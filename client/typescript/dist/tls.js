// Made by `make typescript` from 17565ff45c0b66b7
/// <reference types="node" />
/** A private certificate authority for Node, whose built-in `fetch` has no option for one. */
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { resolve as absolute } from "node:path";
import { Readable } from "node:stream";
import zlib from "node:zlib";
import { Abort } from "./host/abort.js";
import { chooseHttp, wrappedHttp } from "./http/http-choice.js";
import { nodeHttp } from "./http/node-http.js";
const BODYLESS_STATUSES = [204, 205, 304];
/**
 * Trust only the certificates in a PEM file: `new Client(urls, { fetch: withCaFile("ca.pem") })`.
 * The file is read for each request, so the CA can be replaced.
 */
export function withCaFile(caFile) {
    const file = absolute(caFile);
    let ca = readCertificates(file);
    const secure = nodeHttp({ http, https, zlib }, () => {
        try {
            ca = readCertificates(file);
        }
        catch { } // an unusable file, such as a half-written one, changes nothing
        return ca;
    });
    const plain = chooseHttp(undefined);
    const isSecure = (url) => /^\s*https:/i.test(url);
    const fetch = (url, init) => isSecure(url) ? fetchThrough(secure, url, init) : globalThis.fetch(url, init);
    wrappedHttp.set(fetch, (url, request, abort) => (isSecure(url) ? secure : plain)(url, request, abort));
    return fetch;
}
/** Imitate `fetch`, for programs that call or wrap the result of `withCaFile`. */
async function fetchThrough(send, url, init) {
    const { method = "GET", signal } = init;
    signal?.throwIfAborted();
    const abort = new Abort();
    const onAbort = () => abort.abort(signal?.reason);
    const release = () => signal?.removeEventListener("abort", onAbort);
    signal?.addEventListener("abort", onAbort);
    const headers = Object.fromEntries(new Headers(init.headers));
    const request = { method, headers, body: (init.body ?? null) };
    const reply = await send(url, request, abort).catch((error) => {
        release();
        throw error;
    });
    const body = Readable.from(reply.chunks(), { objectMode: false }).once("close", release);
    const head = { status: reply.status, headers: reply.headers };
    if (!BODYLESS_STATUSES.includes(reply.status))
        return new Response(Readable.toWeb(body), head);
    body.on("error", () => { }).resume();
    return new Response(null, head);
}
function readCertificates(file) {
    // PEM is ASCII, so dropping other bytes removes a BOM and decodes UTF-16.
    const pem = readFileSync(file, "latin1").replace(/[^\n -~]/g, "");
    if (!/-----BEGIN CERTIFICATE-----[^]+-----END CERTIFICATE-----/.test(pem))
        throw new TypeError(`CA file ${file} contains no PEM certificate`);
    return pem;
}
