// Run by tests/integration/clients/test_client_typescript.py, which passes the URLs of two
// regions, a lossy link to the first, and a closed port. Most tests use one region: after a failover
// they would race with replication.
import assert from "node:assert/strict";
import { once } from "node:events";
import { appendFile, mkdtemp, readdir, readFile, rm, writeFile } from "node:fs/promises";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { test } from "node:test";
import { Worker } from "node:worker_threads";
import { Client, Refused, TallyringError, Unreachable } from "tallyring-client";
import { DefaultTimes } from "../dist/default-times.js";
import { made } from "../dist/outbox/delivery.js";
import { MemoryOutbox } from "../dist/outbox/outbox.js";
import { FileOutbox } from "tallyring-client/file-outbox";

const [eu, us, lossy, closed] = process.argv.slice(2);
const patient = { timeoutMs: 60_000, afterMs: 30_000 };
const game = new Client(eu, patient);

/** Start a region that answers as a test has it, or not at all; returns its URL. */
async function region(answer) {
  const server = createServer(async (request, response) => {
    const [status, body, headers] = (await answer(request)) ?? [];
    if (!status) return;
    response.writeHead(status, { Connection: "close", ...headers }).end(JSON.stringify(body));
  }).listen(0, "127.0.0.1");
  await new Promise((listens) => server.once("listening", listens));
  server.unref();
  return `http://127.0.0.1:${server.address().port}`;
}

test("each write counts once while answers are lost", async () => {
  await game.define("once", { rule: "sum", windows: ["all", { name: "day" }] });
  await new Client(us, patient).top("once", { after: await game.add("once", "more", 0) });
  const flaky = new Client([lossy, us], patient);
  const writes = Array.from({ length: 50 }, (_, n) => () => flaky.add("once", `m${n % 5}`, n));
  let written;
  const duplicates = [];
  while (writes.length || !duplicates.length) {
    const next = writes.pop() ?? (() => flaky.add("once", "more", 0));
    written = await next();
    await game.top("once", { after: written });
    if (written.duplicate) duplicates.push(written);
  }
  const shown = [];
  for await (const page of game.pages("once", { limit: 2, after: written }))
    shown.push(...page.entries);
  const scores = Object.fromEntries(shown.map((its) => [its.member, its.score]));
  delete scores.more;
  assert.deepEqual(scores, { m0: 225, m1: 235, m2: 245, m3: 255, m4: 265 });
});

test("reads and writes have the names of the Python client", async () => {
  await game.define("laps", { rule: "best", order: "low" });
  await game.score("laps", "ann", 61, { data: { kart: 7 } });
  const last = await game.score("laps", "bob", 60);
  const ann = await game.rank("laps", "ann", { around: 1, after: last });
  assert.deepEqual([ann.rank, ann.data, ann.neighbors[0].member], [2, { kart: 7 }, "bob"]);
  const clan = await game.among("laps", ["ann", "zoe"], { after: last });
  assert.deepEqual([clan.entries.length, clan.missing], [1, ["zoe"]]);
  const reads = [{ limit: 1 }, { member: "ann" }, { members: ["ann", "zoe"] }, { member: "zoe" }];
  const screen = await game.read(reads.map((read) => ({ board: "laps", ...read })), { after: last });
  assert.deepEqual(
    [screen[0].entries[0].member, screen[1].rank, screen[2].missing, screen[3].code],
    ["bob", 2, ["zoe"], "not_ranked"],
  );
  await game.define("likes", { rule: "distinct", members: "players" });
  await game.like("likes", "clip/7", "ann/x");
  await game.like("likes", "clip/7", "bob");
  const unliked = await game.unlike("likes", "clip/7", "bob");
  assert.equal(await game.isLiked("likes", "clip/7", "bob", { after: unliked }), false);
  const fans = [];
  for await (const actor of game.likes("likes", "clip/7", { after: unliked })) fans.push(actor);
  assert.deepEqual(fans, ["ann/x"]);
  const counted = await game.count("visits", 3);
  assert.equal(await game.counter("visits", { after: counted }), 3);
  assert.equal((await game.board("laps")).definition.order, "low");
});

test("corrections apply in call order, even within one millisecond", async (t) => {
  await game.define("fixed", { rule: "sum", decimals: 1 });
  const now = Date.now();
  t.mock.method(Date, "now", () => now);
  const flaky = new Client(lossy, patient);
  for (const score of [9.5, 3, 7, 1.5]) {
    const set = await flaky.setScore("fixed", "ann", score, { reason: "appeal" });
    assert.equal((await game.rank("fixed", "ann", { after: set, details: false })).score, score);
    assert.deepEqual((await flaky.removeScore("fixed", "ann")).score, { all: null });
  }
  await assert.rejects(game.removeScore("fixed", ".."), { code: "malformed" });
  for (let n = 0; n < 100_000; n++) game.tally.add("fixed", "bob", 0.1);
  await game.flush();
  assert.equal((await game.add("fixed", "bob", 0.5)).score.all, 10_000.5);
});

test("columns, calendars and partial updates", async () => {
  const columns = ["points", "diff"].map((name) => ({ name, min: -9, max: 9 }));
  const windows = ["all", { name: "week", week_start: "sunday", reset_hour: 4 }];
  const before = await game.define("league", { rule: "sum", columns, windows });
  const after = await game.add("league", "ann", { points: 3 });
  assert.deepEqual(after.score.all, { points: 3, diff: 0 });
  assert.equal((await game.rankOfScore("league", { points: 3, diff: -1 }, { after })).rank, 2);
  const { definition } = await game.update("league", { ties: "member" });
  assert.deepEqual(definition, { ...before.definition, ties: "member" });
});

test("imports count once and report rejected rows by input position", async () => {
  await game.define("old", { rule: "best" });
  const rows = Array.from({ length: 1_003 }, (_, n) => ({ member: `m${n}`, score: 1_001 - n }));
  await game.importScores("old", rows, { dryRun: true });
  const { imported, refused } = await game.importScores("old", rows.values());
  assert.deepEqual([imported, refused[0].index, refused[0].code], [1_002, 1_002, "out_of_range"]);
  assert.equal((await game.importScores("old", rows)).unchanged, 1_002);
  await game.define("races", { rule: "sum", results: "keep", best_of: 2, windows: ["year"] });
  const at = Date.now();
  const results = [9, 1, 6].map((score) => ({ member: "ann", score, at, key: `r${score}` }));
  assert.equal((await game.importResults("races", results)).imported, 3);
  const after = await game.add("races", "ann", 2, { at });
  const [window] = Object.keys(after.score);
  assert.equal((await game.rankOfScore("races", 15, { after, window })).tied, 1);
});

test("a trend board gets no key", async () => {
  await game.define("hot", { rule: "trend", members: "players" });
  assert.equal((await game.add("hot", "clip")).member, "clip");
});

test("a board that turns into a trend gets no key any more", async () => {
  const trend = { rule: "trend", members: "players", windows: [{ name: "all" }] };
  for (const board of ["turns", "turned"]) {
    await game.define(board, { rule: "sum" });
    await game.add(board, "clip");
    await game.request("POST", `/v1/boards/${board}/reset`, { body: trend });
  }
  assert.ok((await game.add("turns", "clip", 5)).score.all >= 5);
  game.tally.add("turned", "clip", 3);
  await game.flush();
  assert.ok((await game.add("turned", "clip")).score.all >= 4);
});

test("a like waits only for its own actor, in any worker", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tallyring-"));
  const [slowSender, ...outboxes] = [0, 1, 2].map(() => new FileOutbox(join(folder, "outbox")));
  assert.ok(await slowSender.claimSending());
  const [one, two] = outboxes.map((outbox) => new Client(eu, { ...patient, outbox }));
  await one.define("orderly", { rule: "distinct", members: "players" });
  await one.sendLater({ board: "orderly", member: "clip", actor: "ann" });
  assert.ok((await two.unlike("orderly", "clip", "ann")).queued);
  assert.ok((await two.like("orderly", "clip", "bob")).position);
  assert.ok((await two.like("orderly", "other", "ann")).position);
  await slowSender.close();
  await two.flush();
  const last = await two.like("orderly", "clip", "cy");
  assert.equal(last.score.all, 2);
  assert.equal(await two.isLiked("orderly", "clip", "ann", { after: last }), false);
  await Promise.all([one.close(), two.close()]);
  await rm(folder, { recursive: true });
});

test("one member's rate limit delays nobody else, with any outbox", async () => {
  await game.create("flooded", { rule: "sum", rate: { per_member: 1, per_s: 3600 } });
  await game.create("hearts", { rule: "distinct", members: "players" });
  await game.add("flooded", "eve");
  for (const outbox of [new MemoryOutbox(), Object.assign(new MemoryOutbox(), { numbersLike: undefined })]) {
    const client = new Client(eu, { outbox, timeoutMs: 3_000 });
    assert.ok((await client.add("flooded", "eve")).queued);
    for (let actor = 0; actor < 20; actor++) {
      const after = await client.like("hearts", "clip", actor);
      assert.equal((await client.unlike("hearts", "clip", actor, { after })).score.all, 0);
    }
    await client.close();
    assert.equal(await outbox.size(), 1);
  }
  const outbox = new MemoryOutbox();
  const strict = new Client(eu, { ...patient, outbox, retryRateLimited: false });
  await assert.rejects(strict.add("flooded", "eve"), { code: "rate_limited" });
  assert.equal(await outbox.size(), 0);
});

test("create keeps what define cannot remove", async () => {
  const example = { rule: "sum", windows: ["day"] };
  assert.ok((await game.create("prizes", example)).created);
  const { definition } = await game.update("prizes", { review: "manual" });
  assert.deepEqual((await game.create("prizes", example)).definition, definition);
  await assert.rejects(game.define("prizes", example), { code: "board_conflict" });
});

test("an unlike waits for a like that is refused for now", async () => {
  const sent = [];
  const url = await region(async (request) => {
    const { entries } = JSON.parse(Buffer.concat(await request.toArray()));
    sent.push(entries.map(({ actor, present }) => `${actor} ${present ?? true}`));
    const refused = sent.length === 1 ? [{ index: 0, code: "busy" }] : [];
    return [200, { entries: entries.map(() => ({})), refused }];
  });
  const orderly = new Client(url);
  const like = { board: "likes", member: "clip", actor: "ann" };
  await orderly.sendLater(like, { ...like, actor: "bob" }, { ...like, present: false });
  await orderly.flush(10_000);
  assert.deepEqual(sent, [["ann true", "bob true"], ["ann true"], ["ann false"]]);
  await orderly.close();
});

test("an outbox that can't be written has no entry sent twice", async () => {
  const sent = [];
  const url = await region(async (request) => {
    if ((await json(request)).entries?.length !== 0) sent.push(request.method);
    return [200, { entries: [{}] }];
  });
  const outbox = new MemoryOutbox();
  const removes = outbox.remove.bind(outbox);
  let tries = 0;
  outbox.remove = async (numbers) => {
    if ((tries += 1) < 3) throw new Error("the disk is full");
    await removes(numbers);
  };
  const full = new Client(url, { outbox });
  await full.sendLater({ board: "b", member: "ann", score: 1 });
  await full.flush();
  const liked = await full.like("b", "ann", "bob");
  assert.deepEqual([liked.queued, await outbox.size()], [undefined, 1]); // nothing waits
  while (await outbox.size()) await new Promise((again) => setTimeout(again, 20));
  assert.deepEqual([sent, tries], [["POST", "POST"], 3]);
  outbox.put = () => Promise.reject(new Error("the disk is full"));
  await assert.rejects(full.sendLater({ board: "b", member: "ann", score: 1 }), TallyringError);
  await full.close();
});

test("an application's outbox without marks keeps rejected entries too", async () => {
  await game.create("strict", { rule: "sum", grow_only: true });
  const outbox = Object.assign(new MemoryOutbox(), { mark: undefined, rejected: undefined });
  const client = new Client(eu, { ...patient, outbox });
  await client.sendLater({ board: "strict", member: "ann", add: -1 }, { board: "strict", member: "bob", add: 1 });
  await assert.rejects(client.flush(), ({ rejected: [{ error }] }) => error.code === "grow_only");
  assert.equal(await outbox.size(), 1);
  assert.deepEqual((await client.discardRejected()).map(({ entry }) => entry.member), ["ann"]);
  await client.flush();
  assert.equal(await outbox.size(), 0);
  await client.close();
});

test("a flush does not wait for what comes later", async () => {
  const steady = new Client(us);
  let ends = false;
  const play = async () => {
    while (!ends) {
      await steady.sendLater({ board: "counters", member: "steady", add: 1 });
      await new Promise((again) => setImmediate(again));
    }
  };
  const playing = play();
  await steady.flush(10_000).finally(() => (ends = true));
  await playing;
  await steady.close();
});

test("a clock that is set back stops nothing", async () => {
  const { now } = Date;
  let tries = 0;
  const url = await region((request) => {
    if ((tries += 1) > 2) return [200, { value: 1 }];
    request.socket.destroy();
  });
  const steady = new Client(url, { timeoutMs: 3_000 });
  const fails = steady.request("GET", "/v1/counters/visits", { waitMaxMs: 0 });
  await assert.rejects(fails, Unreachable); // the region is left alone for a moment
  Date.now = () => now() - 3_600_000;
  try {
    assert.equal(await steady.counter("visits"), 1);
  } finally {
    Date.now = now;
  }
});

test("the top is told as it changes", async () => {
  await game.define("live", { rule: "sum" });
  const first = await game.add("live", "ann", 5);
  for await (const top of game.live("live", { after: first })) {
    if (top.entries[0].member === "bob") break;
    await game.add("live", "bob", 7, { key: "once", at: 1_000 * Math.floor(Date.now() / 1_000) });
  }
});

test("errors have codes, and a write that failed can be sent again", async () => {
  await assert.rejects(game.rank("laps", "zoe"), { code: "not_ranked" });
  await assert.rejects(
    game.score("laps", "ann", -1),
    (error) => error instanceof Refused && error.status === 422,
  );
  const away = new Client(closed, { timeoutMs: 100 });
  const entry = { board: "once", member: "eve", add: 1, at: null, key: undefined };
  const error = await away.write(entry).catch((its) => its);
  assert.ok(error instanceof Unreachable);
  assert.ok(error.entry.at && error.entry.key, "it would count twice");
  assert.equal((await game.write(error.entry)).score.all, 1);
});

test("a read goes on without a write that no region has", async () => {
  const quick = new Client(eu, { afterMs: 300 });
  const known = await quick.add("once", "old", 7);
  assert.equal((await game.rank("once", "old", { after: known })).includes_after, true);
  const lost = { position: known.position.replace(/^[0-9a-f]+/, "1234") };
  const old = await quick.rank("once", "old", { after: lost });
  assert.deepEqual([old.score, old.includes_after], [7, false]);
  for await (const top of quick.live("once", { after: lost })) {
    assert.equal(top.includes_after, false);
    break;
  }
  await assert.rejects(quick.rank("once", "who", { after: lost }), { code: "too_stale" });
  const brief = new Client(eu, { timeoutMs: 300 });
  await assert.rejects(brief.counter("visits", { after: lost }), { code: "too_stale" });
  await assert.rejects(quick.top("once", { limit: -1, after: {} }), { code: "malformed" });
});

test("a region that waits for a write is not left, and the next one may have it", async () => {
  const home = await region(({ url }) => {
    const late = [503, { code: "too_stale", definite: true }];
    if (url.includes("after=late")) return new Promise((done) => setTimeout(done, 200, late));
    return url.includes("after") ? undefined : [200, { value: 1 }];
  });
  const next = await region(({ url }) =>
    url.includes("after=lost") ? undefined : [200, { value: 2 }],
  );
  const both = new Client([home, next], { afterMs: 100 });
  assert.equal((await both.rank("b", "ann", { after: "lost" })).includes_after, false);
  assert.equal(await both.counter("visits"), 1);
  assert.equal(await both.counter("visits", { after: "late" }), 2);
});

test("reads leave a region without ranks, and begin where the write was taken", async () => {
  const asked = [];
  const answers = (name) => (request) => {
    asked.push(`${name} ${request.method}`);
    if (request.method === "POST") {
      const full = [503, { code: "busy", definite: true }];
      return name === "home" ? full : [200, { entries: [{}], position: "p" }];
    }
    return name === "home" ? undefined : [200, { value: 2 }];
  };
  const urls = [await region(answers("home")), await region(answers("next"))];
  const both = new Client(urls, { afterMs: 2_001 });
  assert.equal((await both.rank("b", "ann", { after: "p" })).includes_after, true);
  assert.equal((await both.rank("b", "ann")).value, 2);
  assert.deepEqual(asked.splice(0), ["home GET", "next GET", "next GET"]);
  const won = await both.score("b", "ann", 1);
  const fresh = new Client(urls);
  assert.equal((await fresh.rank("b", "ann", { after: won })).includes_after, true);
  assert.deepEqual(asked, ["home POST", "next POST", "next GET"]);
});

test("a live stream fails over to a region with ranks, or returns to the first", async (t) => {
  // If this process paused for ELSEWHERE_MS between two attempts, the home region would be tried again.
  const frozenMs = performance.now();
  t.mock.method(performance, "now", () => frozenMs);
  const stale = 'event: stale\ndata: {"code": "rank_store_down", "status": 503}\n\n';
  const top = 'id: 1\nevent: top\ndata: {"entries": []}\n\n';
  const opened = [];
  let recover;
  const recovered = new Promise((done) => (recover = done));
  const streams = async (name, first, later = "") => {
    const server = createServer(async (_, response) => {
      opened.push(name);
      response.writeHead(200, { "Content-Type": "text/event-stream" }).write(first);
      if (opened.length === 5) recover();
      await recovered;
      response.write(later);
    }).listen(0, "127.0.0.1");
    await new Promise((listens) => server.once("listening", listens));
    server.unref();
    return `http://127.0.0.1:${server.address().port}`;
  };
  const [home, worse] = [await streams("home", stale, top), await streams("worse", stale)];
  const { prototype } = ReadableStream;
  const iterates = Object.getOwnPropertyDescriptor(prototype, Symbol.asyncIterator);
  delete prototype[Symbol.asyncIterator]; // as in Safari
  for (const urls of [[home, await streams("better", top)], [home, worse]])
    for await (const page of new Client(urls).live("b")) {
      assert.deepEqual(page.entries, []);
      break;
    }
  Object.defineProperty(prototype, Symbol.asyncIterator, iterates);
  assert.deepEqual(opened, ["home", "better", "home", "worse", "home"]);
});

test("a busy region is asked again after a second, whatever a proxy says", async () => {
  let tries = 0;
  const url = await region(() => {
    tries += 1;
    return [503, { code: "busy", definite: true }, { "Retry-After": new Date().toUTCString() }];
  });
  const busy = new Client(url, { timeoutMs: 1_900 }).counter("visits");
  await assert.rejects(busy, { code: "busy" });
  assert.equal(tries, 2);
});

test("a call ends in time where no answer comes", async () => {
  const url = await region(() => undefined);
  const began = Date.now();
  await assert.rejects(new Client(url, { timeoutMs: 300 }).add("once", "ann"), Unreachable);
  assert.ok(Date.now() - began < 3_000, "one try alone may take 5 s");
});

test("tallies are sent by themselves, as one entry for each name", async () => {
  for (let n = 0; n < 500; n += 1) game.tally.count("hits", 2);
  game.tally.like("likes", "clip", "ann");
  game.tally.unlike("likes", "clip", "ann");
  game.tally.like("likes", "clip", "bob");
  while (game.tally.size) await new Promise((again) => setTimeout(again, 20));
  await game.flush();
  const explained = await game.request("GET", "/v1/explain/counters/hits");
  assert.deepEqual([explained.score, explained.keys.length], [1_000, 1]);
  assert.equal(await game.isLiked("likes", "clip", "ann"), false);
  assert.equal(await game.isLiked("likes", "clip", "bob"), true);
});

test("what no region takes waits in a file, for the next process", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tallyring-"));
  const file = join(folder, "outbox");
  await game.define("later", { rule: "sum", grow_only: true });
  const settings = { timeoutMs: 200, outbox: new FileOutbox(file) };
  const away = new Client(closed, settings);
  const queued = await away.add("later", "ann", 3);
  assert.deepEqual([queued.queued, queued.position], [true, undefined]);
  await away.sendLater(
    { board: "later", member: "ann", add: 4 },
    { board: "later", member: "minus", add: -1 },
    { board: "later", member: "text", add: "1" },
    { board: "", member: "nowhere", add: 1, at: Date.now() - 100_000 },
  );
  away.tally.add("later", "bob", 5);
  const second = new FileOutbox(file);
  assert.ok((await second.size()) >= 5);
  await away.close();
  await appendFile(file, '\n[[9,{"board":"later","mem'); // the process died while it wrote this

  const back = [];
  const onRefused = (entry, error) => {
    back.push(`${entry.member} ${error.code}`);
    if (back.length === 1) throw new Error("the caller is not ready");
  };
  const next = new Client(eu, { ...patient, outbox: second, onRefused });
  await next.flush();
  const last = await next.add("later", "cy");
  const shown = (await next.top("later", { after: last })).entries;
  const scores = Object.fromEntries(shown.map((its) => [its.member, its.score]));
  assert.deepEqual(scores, { ann: 7, bob: 5, cy: 1 });
  const refused = ["minus grow_only", "text malformed", "nowhere unknown_board"];
  assert.deepEqual(new Set(back), new Set(refused));
  assert.equal(back.length, 4);
  await next.close();
  const empty = new FileOutbox(file);
  assert.equal(await empty.size(), 0);
  await empty.close();
  await rm(folder, { recursive: true });
});

test("a refusal that passes does not lose an entry of a batch", async () => {
  const codes = ["busy", "not_counted"];
  const url = await region((request) => {
    if (request.method === "GET") return [200, { definition: { rule: "sum" } }];
    const code = codes.shift();
    return [200, code ? { entries: [null], refused: [{ index: 0, code }] } : { entries: [{}] }];
  });
  const lost = [];
  const client = new Client(url, { onRefused: (entry, error) => lost.push(error.code) });
  await client.sendLater({ board: "b", member: "m", add: 1 });
  await client.flush(30_000);
  assert.deepEqual([lost, codes], [[], []]);
  await client.close();
});

test("workers share a file, and one of them replaces a sender that was killed", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tallyring-"));
  const file = join(folder, "outbox");
  await Promise.all(["lock", "sender"].map((name) => writeFile(`${file}.${name}`, "")));
  const code = `const { workerData: { module, file, worker } } = require("node:worker_threads");
    import(module).then(async ({ FileOutbox }) => {
      const outbox = new FileOutbox(file);
      for (let add = 0; add < 20; add++)
        await outbox.put(Array(10).fill({ board: "b", member: "m" + worker, add }));
      await outbox.close();
    });`;
  const sent = [];
  const url = await region(async (request) => {
    const { entries } = await json(request);
    sent.push(...entries);
    return [200, { entries }];
  });
  const clients = [0, 1].map(() => new Client(url, { outbox: new FileOutbox(file) }));
  const module = new URL("../dist/file-outbox.js", import.meta.url).href;
  const workers = Array.from({ length: 8 }, (_, worker) => new Worker(code, { eval: true, workerData: { module, file, worker } }));
  await Promise.all(workers.map((worker) => once(worker, "exit")));
  await Promise.all(clients.map((client) => client.flush()));
  const inOrder = Array.from({ length: 200 }, (_, index) => Math.floor(index / 10));
  for (const worker of workers.keys())
    assert.deepEqual(sent.filter(({ member }) => member === `m${worker}`).map(({ add }) => add), inOrder);
  await Promise.all(clients.map((client) => client.close()));
  assert.deepEqual(await readdir(folder), ["outbox"]);
  await rm(folder, { recursive: true });
});

test("a client ends while an entry is handed back, and takes nothing more", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tallyring-"));
  const refused = [{ index: 0, code: "grow_only" }];
  const url = await region(({ method }) =>
    method === "POST"
      ? [200, { entries: [null], refused }]
      : [200, { definition: { rule: "sum" } }],
  );
  const outbox = new FileOutbox(join(folder, "outbox"));
  const onRefused = () => new Promise(() => {});
  const ends = new Client(url, { timeoutMs: 300, outbox, onRefused });
  const entry = { board: "b", member: "ann", add: -1 };
  await ends.sendLater(entry);
  await ends.close();
  await assert.rejects(ends.sendLater(entry), /closed/);
  assert.throws(() => ends.tally, /closed/);
  await rm(folder, { recursive: true });
});

test("what waits in memory alone is handed back at the end", async () => {
  const back = [];
  const onRefused = (entry, error) => back.push([entry.member, error instanceof Unreachable]);
  const away = new Client(closed, { timeoutMs: 200, onRefused });
  away.tally.count("hits");
  await away.sendLater({ board: "later", member: "ann", add: 1 });
  await assert.rejects(away.sendLater({ board: "later", member: "big", add: 1n }), TypeError);
  await away.close();
  assert.deepEqual(back.sort(), [["ann", true], ["hits", true]]);
});

test("an error or a redirect from a proxy fails over", async () => {
  const agent = await region(() => [200, { entries: [{ member: "ann" }], position: "1.1" }]);
  for (const status of [301, 302, 303, 404, 405, 408, 429]) {
    const proxy = await region(() => [status, { code: "not_found" }, { Location: agent }]);
    assert.equal((await new Client([proxy, agent]).add("b", "ann")).region, agent);
  }
});

test("a write follows only redirects that keep its body", async () => {
  const redirect = (status) => region(({ url }) => [status, "", { Location: us + url }]);
  const moved = new Client(await redirect(301), { timeoutMs: 900 });
  await assert.rejects(moved.count("redirected", 1), TallyringError);
  const after = await new Client(await redirect(308)).count("redirected", 10);
  assert.equal(await game.counter("redirected", { after }), 10);
});

test("a batch is split until the proxy accepts it", async () => {
  const stored = [];
  const url = await region(async (request) => {
    const { entries } = await json(request);
    if (entries.length > 2) return [413, "too large"];
    stored.push(...entries.map(({ member }) => member));
    return [200, { entries }];
  });
  const client = new Client(url);
  await client.sendLater(...[..."abcdefg"].map((member) => ({ board: "b", member, add: 1 })));
  await client.close();
  assert.equal(stored.join(""), "abcdefg");
});

test("a file that is not an outbox is left unchanged", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tallyring-"));
  const file = join(folder, "file");
  const others = ["SQLite format 3\0\n", "notes", '{"a":1}\n', "[1,2]\n", "\n[ring]\n", "[\n1\n]"];
  for (const content of others) {
    await writeFile(file, content);
    await assert.rejects(new FileOutbox(file).size(), /not an outbox/);
    assert.equal(await readFile(file, "utf8"), content);
    assert.deepEqual(await readdir(folder), ["file"]);
  }
  await rm(folder, { recursive: true });
});

test("an outbox opens wherever a crash cut it off", async () => {
  const folder = await mkdtemp(join(tmpdir(), "tallyring-"));
  const file = join(folder, "outbox");
  const line = '\n[[1,{"board":"b","member":"ann","add":1}]]';
  for (let length = 0; length <= line.length; length++) {
    await writeFile(file, line.slice(0, length) + "\0".repeat(length % 2));
    const outbox = new FileOutbox(file);
    assert.equal(await outbox.size(), length === line.length ? 1 : 0);
    await outbox.close();
  }
  await rm(folder, { recursive: true });
});

test("profiles are written, read and added to rows", async () => {
  await game.define("named", { rule: "sum" });
  await game.add("named", "nameless", 1);
  await game.add("named", "u1", 2);
  const rows = Array.from({ length: 300 }, (_, n) => ({ member: `u${n}`, name: n < 299 ? "U" : "" }));
  const { changed, refused } = await game.setProfiles(rows);
  assert.deepEqual([changed, refused.map((its) => its.index)], [299, [299]]);
  const ann = { name: "Ann", data: { level: 3 } };
  const after = await game.setProfile("u1", ann.name, { data: ann.data });
  assert.deepEqual(await game.profile("u1", { after }), ann);
  const options = { profiles: true, after };
  const shown = [];
  for await (const page of game.pages("named", { ...options, limit: 1 })) shown.push(...page.entries);
  assert.deepEqual(shown.map((its) => its.profile), [ann, null]);
  assert.deepEqual((await game.rank("named", "u1", options)).profile, ann);
  assert.deepEqual((await game.among("named", ["u1"], options)).entries[0].profile, ann);
  for await (const page of game.live("named", options)) {
    assert.deepEqual(page.entries[0].profile, ann);
    break;
  }
  assert.equal(await game.profile("u1", { after: await game.deleteProfile("u1") }), null);
});

test("on a latest board, the later call wins", async () => {
  await game.define("rating", { rule: "latest" });
  await game.define("peak", { rule: "best" });
  const entry = (member, score, board = "rating") => ({ board, member, score });
  const ways = {
    batch: (member) => game.write([entry(member, 1216), entry(member, 1190)]),
    boards: (member) => game.write([1216, 1190].flatMap((score) => [entry(member, score, "peak"), entry(member, score)])),
    queued: (member) => game.sendLater(entry(member, 1216), entry(member, 1190)),
    concurrent: (member) => Promise.all([1300, 1216, 1190].map((score) => game.score("rating", member, score))),
    corrected: async (member) => {
      const falling = Array.from({ length: 200 }, (_, number) => entry(member, 2_000 - number));
      await game.write(falling);
      await game.setScore("rating", member, 1190, { reason: "test" });
    },
    "corrected-first": async (member) => {
      await game.write(Array.from({ length: 200 }, () => entry(member, 2_000)));
      await game.removeScore("rating", member);
      await game.score("rating", member, 1190);
    },
  };
  for (const [way, write] of Object.entries(ways)) {
    const members = Array.from({ length: 10 }, (_, number) => `${way}-${number}`);
    for (const member of members) await write(member);
    await game.flush();
    const { scores } = await game.lookup("rating", members);
    assert.deepEqual(scores.map(({ score }) => score), members.map(() => 1190), way);
  }
  const at = Date.now();
  await game.write([{ ...entry("dated", 5), at }, { ...entry("dated", 9), at: at - 1 }]);
  assert.equal((await game.lookup("rating", ["dated"])).scores[0].score, 5);
});

test("the later change of a member's groups wins", async () => {
  await game.define("clans", { rule: "sum", groups: [{ name: "clan" }] });
  await game.add("clans", "ann");
  const after = await game.write(["z", "a"].map((clan) => ({ board: "clans", member: "ann", groups: { clan } })));
  assert.equal((await game.top("clans", { group: "clan:a", after })).entries.length, 1);
  const added = await game.write([..."zyxb"].map((clan) => ({ board: "clans", member: "bob", add: 1, groups: { clan } })));
  assert.equal((await game.top("clans", { group: "clan:b", after: added })).entries.length, 1);
});

test("default times stay near the clock, and are forgotten when it passes them", (t) => {
  let nowMs = Date.now();
  t.mock.method(Date, "now", () => nowMs);
  const timesOf = (fields) => Array.from({ length: 12_000 }, () => made({ board: "b", member: "hot", ...fields }).at);
  for (const fields of [{ add: 1 }, { actor: "ann" }, { add: 1, groups: { clan: "a" } }])
    assert.deepEqual(new Set(timesOf(fields)), new Set([nowMs]));
  const scored = timesOf({ board: "scored", score: 1 });
  assert.deepEqual([scored[0], scored[1], scored.at(-1)], [nowMs, nowMs + 1, nowMs + 10_000]);
  assert.equal(made({ board: "scored", member: "other", score: 1 }).at, nowMs);
  const times = new DefaultTimes();
  for (let member = 0; member < 1_000; member++) times.next({ board: "b", member: `${member}`, score: 1 });
  nowMs += 1;
  times.next({ board: "b", member: "ann", score: 1 });
  assert.equal(times.size, 1);
});
