// Made by `make typescript` from a61fa0201e8d090f
/// <reference types="node" />
/** A private certificate authority for Node, whose built-in `fetch` has no option for one. */
import { readFileSync } from "node:fs";
import { Agent, request } from "node:https";
import { Readable } from "node:stream";
const BODYLESS_STATUSES = [204, 205, 304];
/**
 * Trust only the certificates in a PEM file: `new Client(urls, { fetch: withCaFile("ca.pem") })`.
 * Redirects of GET requests are not followed.
 */
export function withCaFile(caFile) {
    // PEM is ASCII, so dropping other bytes removes a BOM and decodes UTF-16.
    const ca = readFileSync(caFile, "latin1").replace(/[^\n -~]/g, "");
    if (!ca.includes("-----BEGIN CERTIFICATE-----"))
        throw new TypeError(`CA file ${caFile} contains no PEM certificate`);
    // An intermediate needs no root. Node ignores the option before 20.18 and 22.9.
    const agent = new Agent({ ca, allowPartialTrustChain: true, keepAlive: true });
    return async (url, init) => {
        if (new URL(url).protocol !== "https:")
            return fetch(url, init);
        const { method, body, signal } = init;
        signal?.throwIfAborted();
        const headers = Object.fromEntries(new Headers(init.headers));
        if (typeof body === "string")
            headers["content-length"] = `${Buffer.byteLength(body)}`;
        const outgoing = request(url, { agent, method, headers });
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
