// Requests behave alike through `node:http` and `fetch`. Run by test_client_typescript.py, which
// passes the files of a CA, and of a certificate for 127.0.0.1 and its key.
import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import diagnostics from "node:diagnostics_channel";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import http from "node:http";
import https from "node:https";
import { text } from "node:stream/consumers";
import { test } from "node:test";
import { inspect, promisify } from "node:util";
import { Worker } from "node:worker_threads";
import { createGzip, gzipSync } from "node:zlib";
import { Client, Unreachable } from "tallyring-client";
import { withCaFile } from "tallyring-client/tls";

const [caFile, certificateFile, keyFile] = process.argv.slice(2);
const tls = { cert: readFileSync(certificateFile), key: readFileSync(keyFile) };
const DEFAULT_STACK = process.getBuiltinModule ? "node:http" : "fetch";
const STACKS = { default: {}, fetch: { fetch: (url, request) => fetch(url, request) } };

/** Start a server that closes with the test, and return its URL. */
async function serve(t, respond, secure) {
  const server = secure ? https.createServer(secure, respond) : http.createServer(respond);
  server.keepAliveTimeout = 0; // only the client closes connections
  await once(server.listen(0, "127.0.0.1"), "listening");
  t.after(() => {
    server.close();
    server.closeAllConnections();
  });
  return `${secure ? "https" : "http"}://127.0.0.1:${server.address().port}`;
}

/** Respond with a description of the request. Only `fetch` sends `Sec-Fetch-Mode`. */
async function echo(request, response) {
  const { method, url, headers, socket } = request;
  const stack = "sec-fetch-mode" in headers ? "fetch" : "node:http";
  response.end(JSON.stringify({ method, url, headers, stack, port: socket.remotePort, body: await text(request) }));
}

/** Run `setUp` in a new process, then import the client and return the stack of its request. */
async function stackInProcess(url, setUp, variables = {}) {
  const program = `${setUp};
    const { Client } = await import("tallyring-client");
    console.log((await new Client("${url}").request("GET", "/")).stack);
    setTimeout(() => process.exit(1), 3_000).unref(); // fires only if a connection keeps it running`;
  const options = { env: { ...process.env, ...variables }, timeout: 60_000 };
  const { stdout } = await promisify(execFile)(process.execPath, ["--input-type=module", "-e", program], options);
  return stdout.trim();
}

/**
 * Start a server in another thread, which records each request's method. `closeConnections` blocks this
 * thread until the server has closed them, so this event loop cannot have noticed.
 */
async function serveInThread(t) {
  const source = `
    const { parentPort, workerData: closed } = require("node:worker_threads");
    const methods = [];
    const sockets = new Set();
    const server = require("node:http").createServer((request, response) => {
      methods.push(request.method);
      response.end(JSON.stringify({ position: "1-1-1", entries: [{}], methods }));
    });
    server.on("connection", (socket) => sockets.add(socket));
    parentPort.on("message", () => {
      for (const socket of sockets) socket.destroy();
      Atomics.store(closed, 0, 1);
      Atomics.notify(closed, 0);
    });
    server.listen(0, "127.0.0.1", () => parentPort.postMessage(server.address().port));`;
  const closed = new Int32Array(new SharedArrayBuffer(4));
  const worker = new Worker(source, { eval: true, workerData: closed });
  t.after(() => worker.terminate());
  const [port] = await once(worker, "message");
  function closeConnections() {
    Atomics.store(closed, 0, 0);
    worker.postMessage("close");
    assert.notEqual(Atomics.wait(closed, 0, 0, 60_000), "timed-out");
  }
  return { url: `http://127.0.0.1:${port}`, closeConnections };
}

test("node:http is the default, also after the program has used fetch", async (t) => {
  const url = await serve(t, echo);
  await (await fetch(url)).json();
  const game = new Client(url);
  const replies = [await game.request("GET", "/"), await game.request("GET", "/"), await game.request("GET", "/")];
  assert.equal(replies[0].stack, DEFAULT_STACK);
  assert.ok(new Set(replies.map((reply) => reply.port)).size < 3, "connections are reused");
});

test("a replaced or observed fetch is used", async (t) => {
  const url = await serve(t, echo);
  const game = new Client(url);
  const stack = async () => (await game.request("GET", "/")).stack;
  const original = fetch;
  globalThis.fetch = (...request) => original(...request);
  assert.equal(await stack(), "fetch");
  globalThis.fetch = original;
  assert.equal(await stack(), DEFAULT_STACK);
  const observe = () => {};
  diagnostics.subscribe("undici:request:create", observe);
  assert.equal(await stack(), "fetch");
  diagnostics.unsubscribe("undici:request:create", observe);
  const early = "const original = fetch; globalThis.fetch = (...request) => original(...request)";
  assert.equal(await stackInProcess(url, early), "fetch");
});

test("a global dispatcher is used, even if it is named like the default", async (t) => {
  const setGlobalDispatcher = `new Headers();
    for (const slot of [1, 2].map((version) => Symbol.for("undici.globalDispatcher." + version))) {
      const original = globalThis[slot];
      class Agent {
        dispatch(options, handler) {
          if (!handler) throw new TypeError("handler must be an object");
          return original.dispatch(options, handler);
        }
      }
      if (original) globalThis[slot] = new Agent();
    }`;
  assert.equal(await stackInProcess(await serve(t, echo), setGlobalDispatcher), "fetch");
});

test("fetch is used whenever a built-in module cannot be loaded", async (t) => {
  const url = await serve(t, echo);
  const failures = [
    "() => { throw new Error('not supported'); }", // as in the edge runtime of Next.js
    "(name) => (name === 'node:zlib' ? missing() : load(name))",
    "() => undefined",
  ];
  for (const failure of failures) {
    const setUp = `const load = process.getBuiltinModule; process.getBuiltinModule = ${failure}`;
    assert.equal(await stackInProcess(url, setUp), "fetch");
  }
});

test("calls are merged by default, also with withCaFile", { skip: DEFAULT_STACK === "fetch" }, async (t) => {
  for (const [secure, settings] of [[undefined, {}], [tls, { fetch: withCaFile(caFile) }]]) {
    const game = new Client(await serve(t, echo, secure), settings);
    const pages = await Promise.all([game.top("b"), game.top("b")]);
    assert.equal(pages[0].port, pages[1].port);
  }
});

test("a call reconnects if its idle connection was closed", { skip: DEFAULT_STACK === "fetch" }, async (t) => {
  const elsewhere = await serve(t, (_, response) => response.writeHead(400).end("left the home region"));
  for (const [method, call] of [
    ["GET", (game) => game.counter("c")],
    ["POST", (game) => game.add("b", "ann")],
    ["POST", (game) => game.request("POST", "/", { repeatable: false })],
  ]) {
    const home = await serveInThread(t);
    const game = new Client([home.url, elsewhere]);
    await Promise.all(Array.from({ length: 8 }, () => game.request("PUT", "/")));
    home.closeConnections();
    await call(game);
    const { methods } = await game.request("PUT", "/");
    assert.deepEqual(methods.filter((each) => each !== "PUT"), [method]);
  }
});

test("a write whose connection breaks may have been stored", async (t) => {
  const bodies = [];
  const url = await serve(t, async (request, response) => {
    if (request.method === "GET") return response.end("{}");
    bodies.push(await text(request));
    if (bodies.length === 1) response.destroy();
    else response.writeHead(403).end(JSON.stringify({ code: "forbidden", definite: true }));
  });
  const game = new Client(url);
  await game.counter("c"); // leaves a connection to reuse
  await assert.rejects(game.add("b", "ann"), ({ code, problem }) => code === "forbidden" && !problem.definite);
  const [first, ...repeats] = bodies.splice(0);
  assert.deepEqual(repeats, [first]); // the same key and time
  await assert.rejects(game.request("POST", "/", { repeatable: false }), Unreachable);
  assert.equal(bodies.length, 1);
});

test("proxy variables alone are ignored, as fetch ignores them", async (t) => {
  const proxy = await serve(t, (_, response) => response.end('{"stack": "proxy"}'));
  const variables = { HTTP_PROXY: proxy, http_proxy: proxy, NO_PROXY: "", no_proxy: "" };
  assert.equal(await stackInProcess(await serve(t, echo), "", variables), DEFAULT_STACK);
});

test("NODE_USE_ENV_PROXY is obeyed", { skip: parseInt(process.versions.node) < 24 }, async (t) => {
  const url = await serve(t, echo);
  const variables = { NODE_USE_ENV_PROXY: "1", http_proxy: url, no_proxy: "127.0.0.1" };
  assert.equal(await stackInProcess(url, "", variables), "fetch");
});

test("NODE_EXTRA_CA_CERTS is trusted, and an idle connection does not delay the exit", async (t) => {
  const url = await serve(t, echo, tls);
  assert.equal(await stackInProcess(url, "", { NODE_EXTRA_CA_CERTS: caFile }), DEFAULT_STACK);
});

test("the result of withCaFile can be wrapped like any fetch", async (t) => {
  const trusting = withCaFile(caFile);
  const url = await serve(t, (request, response) => request.url === "/held" || echo(request, response), tls);
  const game = new Client(url, { fetch: (...request) => trusting(...request) });
  assert.equal((await game.request("POST", "/", { body: "é" })).body, '"é"');
  await assert.rejects(game.request("GET", "/held", { timeoutMs: 200 }), Unreachable);
});

for (const [name, settings] of Object.entries(STACKS)) {
  test(`${name}: paths, bodies and tokens arrive intact`, async (t) => {
    const game = new Client(`${await serve(t, echo)}/prefix/`, { ...settings, token: "secret\n" });
    const { method, url, body, headers } = await game.request("delete", "/é b", { body: "é", query: { a: "&" } });
    assert.deepEqual([method, url, body], ["DELETE", "/prefix/%C3%A9%20b?a=%26", '"é"']);
    assert.equal(headers.authorization, "Bearer secret");
    assert.ok(headers["user-agent"]);
  });

  test(`${name}: large headers are accepted, and cookies are not kept`, async (t) => {
    const url = await serve(t, (request, response) => {
      response.setHeader("Set-Cookie", ["balancer=1", `session=${"s".repeat(4_000)}`]);
      response.setHeader("Content-Security-Policy", "p".repeat(9_000));
      for (let number = 0; number < 150; number++) response.setHeader(`X-${number}`, "1");
      return echo(request, response);
    });
    const game = new Client(url, settings);
    await game.request("GET", "/");
    assert.equal((await game.request("GET", "/")).headers.cookie, undefined);
  });

  test(`${name}: a URL's credentials go only to its region, and are not in results`, async (t) => {
    const [url, other] = [await serve(t, echo), await serve(t, echo)];
    const withPassword = url.replace("//", "//ann:p%40ss@");
    const game = new Client([withPassword, other], settings);
    const { headers, region } = await game.liveUrl("b");
    assert.deepEqual([headers.authorization, region], [`Basic ${btoa("ann:p@ss")}`, url]);
    assert.equal((await new Client([other, withPassword], settings).liveUrl("b")).headers.authorization, undefined);
    const withToken = new Client(withPassword, { ...settings, token: "token" });
    assert.equal((await withToken.liveUrl("b")).headers.authorization, "Bearer token");
  });

  test(`${name}: no error or log line has a credential`, async (t) => {
    const broken = await serve(t, (_, response) => response.destroy());
    const untrusted = await serve(t, echo, tls);
    const quoting = await serve(t, ({ headers }, response) => response.writeHead(403).end(`'${headers.authorization}'?`));
    const logged = ["error", "warn"].map((level) => t.mock.method(console, level, () => {}));
    const errors = [];
    for (const [url, token] of [
      [broken.replace("//", "//ann:secret@"), "secret"],
      [broken.replace("//", "//ann:secret/#%@"), undefined],
      [broken.replace("http://", "ann:secret@"), undefined],
      [untrusted.replace("//", "//ann:secret@"), "secret"],
      [broken, "secret\nsecret"],
      [quoting, "secret"],
      [quoting.replace("//", "//ann:secret@"), undefined],
    ]) {
      const game = new Client(url, { ...settings, token, timeoutMs: 100 });
      await game.sendLater({ board: "b", member: "ann", add: 1 });
      await assert.rejects(game.add("b", "ann"), (error) => errors.push(error) > 0);
      await game.close();
    }
    const lines = logged.flatMap(({ mock }) => mock.calls.map((call) => call.arguments));
    assert.ok(lines.length);
    assert.doesNotMatch(inspect([errors, lines], { depth: null }), new RegExp(`secret|${btoa("ann:secret")}`));
  });

  test(`${name}: a redirect to another origin drops the token`, async (t) => {
    const target = await serve(t, echo);
    const url = await serve(t, (request, response) => {
      response.writeHead(307, { Location: request.url === "/loop" ? "/loop" : target }).end("moved");
    });
    const game = new Client(url, { ...settings, token: "secret" });
    for (const method of ["GET", "POST"]) {
      const echoed = await game.request(method, "/");
      assert.deepEqual([echoed.method, echoed.headers.authorization], [method, undefined]);
    }
    await assert.rejects(game.request("GET", "/loop", { repeatable: false }), Unreachable);
  });

  test(`${name}: compressed responses and streams are decoded`, async (t) => {
    let streamClosed;
    const url = await serve(t, (request, response) => {
      response.setHeader("Content-Encoding", "gzip");
      if (!request.url.includes("/live")) return response.end(gzipSync('{"value": 7}'));
      streamClosed = once(response, "close");
      const gzip = createGzip();
      gzip.pipe(response);
      gzip.write('event: top\ndata: {"total": 7}\n\n', () => gzip.flush());
    });
    const game = new Client(url, settings);
    assert.equal(await game.counter("c"), 7);
    for await (const page of game.live("b")) {
      assert.equal(page.total, 7);
      break;
    }
    await streamClosed;
  });

  test(`${name}: the outcome of an incomplete response is unknown`, async (t) => {
    const url = await serve(t, (request, response) => {
      if (request.url.endsWith("gzip")) response.setHeader("Content-Encoding", "gzip");
      const start = request.url.startsWith("/corrupt") ? "not compressed" : gzipSync("{}").subarray(0, 12);
      response.write(start, () => request.url.startsWith("/cut") && response.destroy());
    });
    for (const path of ["/cut", "/cut-gzip", "/stalled", "/stalled-gzip", "/corrupt-gzip"]) {
      const request = new Client(url, settings).request("POST", path, { repeatable: false, timeoutMs: 200 });
      await assert.rejects(request, (error) => error.constructor === Unreachable && !error.definite);
    }
  });
}
