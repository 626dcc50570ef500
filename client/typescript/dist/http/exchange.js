// Made by `make typescript` from b360c41413b1ddcd
/** One HTTP exchange, with an agent or with a proxy in front of it. */
import { BadCertificate, Refused, Unreachable } from "../errors.js";
const REDIRECTS_MAX = 20;
/** An `Authorization` header, which some gateways quote in their errors, or a URL's password. */
const CREDENTIALS = /\b(?:Bearer|Basic) \S+|(^|[\s/])[^\s/:]*:[^\s/]+(?=@)/g;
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
export function isSuccess(reply) {
    return reply.status >= 200 && reply.status < 300;
}
/** Explain a failed request. `fetch` itself says only "fetch failed". */
export function unreachable(url, cause) {
    const reason = cause?.cause ?? cause;
    const error = explained(url, reason, cause);
    // A host with several addresses has one error for each.
    const reasons = reason?.errors?.length ? reason.errors : [reason];
    error.definite = error instanceof BadCertificate || reasons.every(isBeforeConnection);
    return error;
}
function isBeforeConnection(reason) {
    return ["connect", "getaddrinfo"].includes(reason?.syscall) || reason?.code === "UND_ERR_CONNECT_TIMEOUT";
}
function explained(url, reason, cause) {
    for (const [code, text] of CERTIFICATE_CAUSES)
        if (code.test(reason?.code))
            return new BadCertificate(`the TLS certificate of ${url} ${text} (${reason})`, { cause });
    if (/wrong version number|packet length too long/.test(reason))
        return new Unreachable(`${url} does not serve TLS; check its port`, { cause });
    return new Unreachable(`${url} did not respond: ${reason}`, { cause });
}
/**
 * Send a request and follow redirects. A redirect that would change the method to GET is returned,
 * because following it would turn a write into a read that succeeds.
 */
export async function send(http, url, request, abort) {
    // The error of `fetch` would quote the token.
    if (/[\0\r\n]/.test(request.headers.Authorization ?? ""))
        throw new TypeError("the token has a control character");
    for (let redirects = 0;; redirects++) {
        const reply = await http(url, request, abort);
        const location = keepsMethod(reply.status, request.method) && reply.header("location");
        if (!location)
            return reply;
        await reply.discard();
        if (redirects === REDIRECTS_MAX)
            throw new Error("too many redirects");
        const target = new URL(location, url);
        if (target.origin !== new URL(url).origin) {
            const { Authorization, ...headers } = request.headers;
            request = { ...request, headers };
        }
        url = target.href;
    }
}
function keepsMethod(status, method) {
    if (status === 301 || status === 302)
        return method !== "POST";
    if (status === 303)
        return method === "GET";
    return status === 307 || status === 308;
}
/** Convert an unsuccessful response to an error. A proxy's error has no `code`, except 413. */
export async function errorOf(reply) {
    const text = await reply.text();
    const { status } = reply;
    const retryAfterMs = 1_000 * (Number(reply.header("retry-after")) || 1); // it may be a date
    try {
        const problem = JSON.parse(text);
        // API gateways also return JSON with a `code`; only an agent adds `definite`.
        if (problem.code && "definite" in problem)
            return new Refused(problem, status, retryAfterMs);
    }
    catch { } // not JSON
    // Browsers hide a redirect's location and report status 0.
    const cause = status < 400 ? `redirect to ${reply.header("location") ?? "another URL"}` : text;
    const quoted = cause.replace(CREDENTIALS, "$1[hidden]").slice(0, 200); // truncating first could hide a match
    const detail = `HTTP ${status} from a server that is not an agent: ${quoted}`;
    if (status >= 500)
        return new Unreachable(detail);
    // The proxy's size limit is lower than the agent's, so smaller batches may pass.
    const code = status === 413 && { code: "too_large" };
    return new Refused({ detail, definite: true, ...code }, status, retryAfterMs);
}
/** Parse server-sent events. Unlike `EventSource`, this also yields comments. */
export async function* events(chunks) {
    const decoder = new TextDecoder();
    let rest = "";
    for await (const chunk of chunks) {
        const blocks = (rest + decoder.decode(chunk, { stream: true })).split("\n\n");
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
