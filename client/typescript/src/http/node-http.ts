/**
 * HTTP through `node:http`, which takes a fraction of the CPU time of Node's `fetch`. This file
 * imports only types from Node, so that other hosts and bundlers can load it.
 */
import type { IncomingMessage, RequestOptions } from "node:http";
import type { Readable } from "node:stream";
import type { Http, Reply } from "./exchange.js";

/** Like `Http`, and its replies list all their headers. */
export type NodeHttp = (...request: Parameters<Http>) => Promise<Reply & { headers: HeadersInit }>;

type Modules = {
  http: typeof import("node:http");
  https: typeof import("node:https");
  zlib: typeof import("node:zlib");
};

/** As in Node's `fetch`: idle connections close before the 5 s after which many servers drop them. */
const POOL_OPTIONS = { keepAlive: true, timeout: 4_000 };
const CLOSED_CODES = ["ECONNRESET", "EPIPE"];
/** Some gateways reject requests without a user agent. Only proxies compress responses. */
const DEFAULT_HEADERS = { "user-agent": "node", "accept-encoding": "gzip" };
const COMPRESSED = /^(x-)?gzip$|^deflate$/i;

/**
 * Create a pool of connections. Idle ones do not keep the process running.
 *
 * `modules` has the type `any` because programs may compile without Node's type definitions.
 * `trustedCa` returns the PEM certificates that replace the default ones for the next request.
 */
export function nodeHttp(modules: any, trustedCa?: () => string): NodeHttp {
  const { http, https, zlib }: Modules = modules;
  // An intermediate needs no root. Node ignores the option before 20.18 and 22.9.
  const trust = trustedCa && { allowPartialTrustChain: true };
  const pooled = { plain: new http.Agent(POOL_OPTIONS), secure: new https.Agent({ ...POOL_OPTIONS, ...trust }) };
  const singleUse = { plain: new http.Agent(), secure: new https.Agent({ ...trust }) };

  const send: NodeHttp = (url, request, abort) =>
    new Promise((resolve, reject) => {
      const { method, headers, body, repeatable } = request;
      const { protocol, hostname, port, pathname, search } = new URL(url);
      const isSecure = protocol === "https:";
      const agents = repeatable === false ? singleUse : pooled;
      const allHeaders: Record<string, string> = Object.assign({}, DEFAULT_HEADERS, headers);
      if (body !== null) allHeaders["content-length"] = String(Buffer.byteLength(body));
      const options: RequestOptions & { ca?: string } = {
        agent: isSecure ? agents.secure : agents.plain,
        protocol,
        host: hostname.startsWith("[") ? hostname.slice(1, -1) : hostname, // IPv6
        port,
        path: pathname + search,
        method,
        headers: allHeaders,
      };
      // The agent keeps separate connections and TLS sessions for each value of `ca`.
      if (isSecure && trustedCa) options.ca = trustedCa();
      abort.listen((reason) => {
        const isConnecting = outgoing.socket?.connecting; // then nothing was sent
        outgoing.destroy(reason as Error);
        reject(isConnecting ? Object.assign(new Error("no connection in time"), { syscall: "connect" }) : reason);
      });
      const outgoing = (isSecure ? https : http).request(options);
      let mayRepeat = repeatable === true;
      outgoing.on("error", (error: NodeJS.ErrnoException) => {
        // A blocked event loop cannot notice that the server has closed an idle connection.
        const wasClosed = outgoing.reusedSocket && CLOSED_CODES.includes(error.code ?? "");
        if (!mayRepeat || !wasClosed || abort.isAborted) return reject(error);
        mayRepeat = false;
        request.onRepeat?.(error);
        resolve(send(url, { ...request, repeatable: false }, abort));
      });
      outgoing.on("response", (incoming) => {
        mayRepeat = false;
        resolve(new NodeReply(incoming, zlib));
      });
      outgoing.end(body ?? undefined);
    });
  return send;
}

class NodeReply implements Reply {
  readonly status: number;
  readonly #incoming: IncomingMessage;
  readonly #zlib: Modules["zlib"];

  constructor(incoming: IncomingMessage, zlib: Modules["zlib"]) {
    this.status = incoming.statusCode!;
    this.#incoming = incoming;
    this.#zlib = zlib;
  }

  get headers(): HeadersInit {
    return this.#incoming.headers as HeadersInit;
  }

  header(name: string): string | undefined {
    return this.#incoming.headers[name]?.toString();
  }

  json(): Promise<any> {
    return this.text().then(JSON.parse);
  }

  text(): Promise<string> {
    return new Promise((resolve, reject) => {
      const chunks: Buffer[] = [];
      const body = this.chunks();
      body.on("data", (chunk) => chunks.push(chunk));
      body.on("end", () => resolve(withoutBom((chunks.length === 1 ? chunks[0]! : Buffer.concat(chunks)).toString())));
      body.on("error", reject);
    });
  }

  chunks(): Readable {
    const incoming = this.#incoming;
    if (!COMPRESSED.test(this.header("content-encoding") ?? "")) return incoming;
    // With this flush mode, an empty body is not an error.
    const unzip = this.#zlib.createUnzip({ finishFlush: this.#zlib.constants.Z_SYNC_FLUSH });
    incoming.on("error", (error) => unzip.destroy(error));
    unzip.on("close", () => incoming.destroy());
    return incoming.pipe(unzip);
  }

  async discard(): Promise<void> {
    if (this.#incoming.complete) this.#incoming.resume(); // keeps the connection
    else this.#incoming.destroy();
  }
}

/** `fetch` drops a byte order mark too, which a gateway may add. */
function withoutBom(text: string): string {
  return text.startsWith("\uFEFF") ? text.slice(1) : text;
}
