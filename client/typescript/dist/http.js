// Made by `make typescript` from 45ca2c0bc4ef5caa
/** One HTTP exchange, with an agent or with a proxy in front of it. */
import { BadCertificate, Refused, Unreachable } from "./errors.js";
const REDIRECTS_MAX = 20;
/** By Node's error code. Browsers do not reveal why a connection failed. */
const CERTIFICATE_CAUSES = [
    [/CERT_HAS_EXPIRED/, "has expired; renew it"],
    [/CERT_NOT_YET_VALID/, "is not valid yet; check the clocks"],
    [/CERT_ALTNAME_INVALID/, "has the wrong name; use a host that it lists, or reissue it"],
    [
        /SELF_SIGNED_CERT|UNABLE_TO_VERIFY_LEAF|UNABLE_TO_GET_ISSUER|CERT_SIGNATURE_FAILURE/,
        "is from an unknown CA; pass the ring's CA to withCaFile from tallyring-client/tls",
    ],
];
/** Explain a failed request. `fetch` itself says only "fetch failed". */
export function unreachable(url, cause) {
    const reason = cause?.cause ?? cause;
    for (const [code, text] of CERTIFICATE_CAUSES)
        if (code.test(reason?.code))
            return new BadCertificate(`the TLS certificate of ${url} ${text} (${reason})`, { cause });
    if (/wrong version number|packet length too long/.test(reason))
        return new Unreachable(`${url} does not serve TLS; check its port`, { cause });
    return new Unreachable(`${url} did not respond: ${reason}`, { cause });
}
/**
 * Like `fetch`, but returns a redirect that would change the method to GET. Following it would
 * turn a write into a read that succeeds.
 */
export async function send(fetch, url, request) {
    const method = request.method?.toUpperCase();
    if (method === "GET")
        return fetch(url, request);
    const keepsMethod = method === "POST" ? [307, 308] : [301, 302, 307, 308];
    const headers = new Headers(request.headers);
    for (let redirects = 0;; redirects++) {
        const response = await fetch(url, { ...request, headers, redirect: "manual" });
        const location = response.headers.get("Location");
        if (!location || !keepsMethod.includes(response.status) || redirects === REDIRECTS_MAX)
            return response;
        await response.body?.cancel();
        const target = new URL(location, url);
        if (target.origin !== new URL(url).origin)
            headers.delete("Authorization");
        url = target.href;
    }
}
/** Convert an unsuccessful response to an error. A proxy's error has no `code`, except 413. */
export async function errorOf(response) {
    const text = await response.text();
    const { status, headers } = response;
    const retryAfterMs = 1_000 * (Number(headers.get("Retry-After")) || 1); // it may be a date
    try {
        const problem = JSON.parse(text);
        // API gateways also return JSON with a `code`; only an agent adds `definite`.
        if (problem.code && "definite" in problem)
            return new Refused(problem, status, retryAfterMs);
    }
    catch { } // not JSON
    // Browsers hide a redirect's location and report status 0.
    const cause = status < 400 ? `redirect to ${headers.get("Location") ?? "another URL"}` : text.slice(0, 200);
    const detail = `HTTP ${status} from a server that is not an agent: ${cause}`;
    if (status >= 500)
        return new Unreachable(detail);
    // The proxy's size limit is lower than the agent's, so smaller batches may pass.
    const code = status === 413 && { code: "too_large" };
    return new Refused({ detail, definite: true, ...code }, status, retryAfterMs);
}
/** Server-sent events, as HTML defines them; also those without data, which are comments. */
export async function* events(body) {
    const decoder = new TextDecoder();
    let rest = "";
    const reader = body.getReader(); // Safari has no `for await` here
    for (;;) {
        const { done, value } = await reader.read();
        if (done)
            return;
        const blocks = (rest + decoder.decode(value, { stream: true })).split("\n\n");
        rest = blocks.pop() ?? "";
        for (const block of blocks) {
            const fields = new Map(block.split("\n").map((line) => line.split(/: ?(.*)/s, 2)));
            yield {
                name: fields.get("event") ?? "",
                id: fields.get("id") ?? "",
                data: fields.get("data") ?? "",
                comment: fields.get("") ?? "",
            };
        }
    }
}
