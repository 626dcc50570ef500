/**
 * HTTP through `node:http`, which takes a fraction of the CPU time of Node's `fetch`. This file
 * imports only types from Node, so that other hosts and bundlers can load it.
 */
import type { IncomingMessage, RequestOptions } from "node:http";
import type { Readable } from "node:stream";
import type { Http, Reply } from "./http.js";

/** Like `Http`, and its replies list all their headers. */
export type NodeHttp = (...request: Parameters<Http>) => Promise<Reply & { headers: HeadersInit }>;

type Modules = {
  http: typeof import("node:http");
  https: typeof import("node:https");
  zlib: typeof import("node:zlib");
};

/** As in Node's `fetch`: idle connections close before the 5 s after which many servers drop them. */
const AGENT_OPTIONS = { keepAlive: true, timeout: 4_000 };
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
  const plainAgent = new http.Agent(AGENT_OPTIONS);
  // An intermediate needs no root. Node ignores the option before 20.18 and 22.9.
  const trust = trustedCa && { allowPartialTrustChain: true };
  const secureAgent = new https.Agent({ ...AGENT_OPTIONS, ...trust });

  return (url, { method, headers, body }, abort) =>
    new Promise((resolve, reject) => {
      const { protocol, hostname, port, pathname, search } = new URL(url);
      const isSecure = protocol === "https:";
      const allHeaders: Record<string, string> = Object.assign({}, DEFAULT_HEADERS, headers);
      if (body !== null) allHeaders["content-length"] = String(Buffer.byteLength(body));
      const options: RequestOptions & { ca?: string } = {
        agent: isSecure ? secureAgent : plainAgent,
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
        outgoing.destroy(reason as Error);
        reject(reason);
      });
      const outgoing = (isSecure ? https : http).request(options);
      outgoing.on("error", reject);
      outgoing.on("response", (incoming) => resolve(new NodeReply(incoming, zlib)));
      outgoing.end(body ?? undefined);
    });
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
      body.on("end", () => resolve((chunks.length === 1 ? chunks[0]! : Buffer.concat(chunks)).toString()));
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
