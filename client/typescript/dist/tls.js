// Made by `make typescript` from 15d37cde0512ea6c
/// <reference types="node" />
/** A private certificate authority for Node, whose built-in `fetch` has no option for one. */
import { readFileSync } from "node:fs";
import { Agent, request } from "node:https";
import { resolve as absolute } from "node:path";
import { Readable } from "node:stream";
const BODYLESS_STATUSES = [204, 205, 304];
/**
 * Trust only the certificates in a PEM file: `new Client(urls, { fetch: withCaFile("ca.pem") })`.
 * The file is read for each request, so the CA can be replaced. Redirects of GET requests are not
 * followed.
 */
export function withCaFile(caFile) {
    const file = absolute(caFile);
    let ca = readCertificates(file);
    // An intermediate needs no root. Node ignores the option before 20.18 and 22.9.
    const agent = new Agent({ allowPartialTrustChain: true, keepAlive: true });
    return async (url, init) => {
        if (new URL(url).protocol !== "https:")
            return fetch(url, init);
        const { method, body, signal } = init;
        signal?.throwIfAborted();
        const headers = Object.fromEntries(new Headers(init.headers));
        if (typeof body === "string")
            headers["content-length"] = `${Buffer.byteLength(body)}`;
        try {
            ca = readCertificates(file);
        }
        catch { } // an unusable file, such as a half-written one, changes nothing
        // The agent keeps separate connections and TLS sessions for each value of `ca`.
        const outgoing = request(url, { agent, ca, method, headers });
        const abort = () => outgoing.destroy(signal?.reason);
        signal?.addEventListener("abort", abort);
        outgoing.once("close", () => signal?.removeEventListener("abort", abort));
        const incoming = await new Promise((resolve, reject) => outgoing.on("error", reject).once("response", resolve).end(body));
        const head = { status: incoming.statusCode, headers: incoming.headers };
        if (!BODYLESS_STATUSES.includes(head.status))
            return new Response(Readable.toWeb(incoming), head);
        incoming.resume();
        return new Response(null, head);
    };
}
function readCertificates(file) {
    // PEM is ASCII, so dropping other bytes removes a BOM and decodes UTF-16.
    const pem = readFileSync(file, "latin1").replace(/[^\n -~]/g, "");
    if (!/-----BEGIN CERTIFICATE-----[^]+-----END CERTIFICATE-----/.test(pem))
        throw new TypeError(`CA file ${file} contains no PEM certificate`);
    return pem;
}
