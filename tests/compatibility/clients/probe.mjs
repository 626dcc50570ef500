// Programs that run on any release of the TypeScript client: probe.mjs PROGRAM OPTIONS URL...
// Each prints the outcomes of its calls as JSON. probe.py has the same programs for Python.
import { AsyncLocalStorage } from "node:async_hooks";
import { readSync } from "node:fs";
import { pathToFileURL } from "node:url";

const [program, optionsJson, ...urls] = process.argv.slice(2);
const options = JSON.parse(optionsJson);
const load = (name) => import(pathToFileURL(`${process.env.CLIENT_TREE}/client/typescript/dist/${name}.js`));
const { Client } = await load("tallyring");
const { withCaFile } = await load("tls");

const range = (length) => [...Array(length).keys()];
const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));

function newClient(more = {}) {
  const settings = { token: "secret-token", timeoutMs: 30_000, ...more };
  if (options.ca_file) settings.fetch = withCaFile(options.ca_file);
  return new Client(urls, settings);
}

async function outcome(call) {
  try {
    await call();
  } catch (error) {
    console.error(error); // also prints its causes and fields
    return error.name;
  }
  return "ok";
}

const programs = {
  async play() {
    const game = newClient();
    return [
      await outcome(() => game.add("b", "ann", 1)),
      await outcome(() => game.rank("b", "ann")),
      await outcome(() => game.top("b")),
    ];
  },

  async once() {
    return [await outcome(() => newClient().request("POST", "/v1/entries", { body: {}, waitMaxMs: 0 }))];
  },

  async blocked() {
    const game = newClient();
    await Promise.all(range(4).map((number) => game.like("b", "clip", `${number}`)));
    await sleep(50);
    readSync(0, Buffer.alloc(1));
    Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, 50);
    return [await outcome(() => game.add("b", "bob", 1)), await outcome(() => game.add("b", "ann", 1))];
  },

  async held_ranks() {
    const game = newClient();
    const ranks = range(40).map((number) => game.among("b", [`${number}`]));
    const result = await outcome(() => game.counter("c"));
    await Promise.allSettled(ranks);
    return [result];
  },

  async unawaited() {
    const game = newClient();
    for (const number of range(100)) void outcome(() => game.like("b", `${number}`, "ann"));
    await game.close();
    await sleep(0);
    console.log('["ok"]');
    process.exit();
  },

  async own_tokens() {
    const caller = new AsyncLocalStorage();
    const game = newClient({
      fetch: (url, init) => fetch(url, { ...init, headers: { ...init.headers, "X-Caller": caller.getStore() } }),
    });
    const add = (name) => caller.run(name, () => outcome(() => game.add("b", name, 1)));
    await add("first"); // shows that there are no shards
    return [...new Set(await Promise.all(range(10).map((number) => add(`${number}`))))];
  },
};

console.log(JSON.stringify(await programs[program]()));
