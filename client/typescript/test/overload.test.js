// Overload costs waiting, never useful work. The regions are scripted, and time is virtual.
// Run by tests/integration/clients/test_client_lanes.py; test_client_overload.py has Python's cases.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, Overloaded, Unreachable } from "tallyring-client";
import { MemoryOutbox } from "../dist/outbox/outbox.js";
import { Lane } from "../dist/http/lanes.js";

const COST_MS = 10; // of the client's CPU time per request
const CAPACITY_PER_S = 100;
const PLACES_MIN = 16;
const PLACES_MAX = 256;

let now = 0;
const timers = new Set();
const sleep = (ms) => new Promise((done) => setTimeout(done, ms));

/** A test whose clock jumps to the next timer whenever no promise can make progress. */
function virtual(name, body) {
  test(name, async ({ mock }) => {
    timers.clear();
    const original = { setTimeout, clearTimeout };
    mock.method(performance, "now", () => now);
    globalThis.clearTimeout = (timer) => timers.delete(timer);
    globalThis.setTimeout = (callback, ms) => {
      const timer = { callback, at: now + Math.max(ms, 1) };
      timers.add(timer);
      return timer;
    };
    let isDone = false;
    const result = body().finally(() => (isDone = true));
    result.catch(() => {});
    try {
      for (;;) {
        await new Promise(setImmediate);
        if (isDone) return await result;
        assert.ok(timers.size, "the test waits forever");
        let [next] = timers;
        for (const timer of timers) if (timer.at < next.at) next = timer;
        timers.delete(next);
        now = Math.max(now, next.at);
        next.callback();
      }
    } finally {
      Object.assign(globalThis, original);
    }
  });
}

class Region {
  costMs = COST_MS;
  delayMs = 1;
  isReady = true;
  /** Requests for which this returns true get no response. */
  holds = () => false;
  /** If set, the status and code of every response. */
  problem;
  stored = [];
  paths = [];
  inFlight = 0;
  mostInFlight = 0;

  async respond(url, { method, body, signal }) {
    this.paths.push(url.pathname);
    this.mostInFlight = Math.max(this.mostInFlight, ++this.inFlight);
    try {
      await new Promise((resolve, reject) => {
        signal.addEventListener("abort", () => reject(signal.reason));
        if (!this.holds(url, method)) setTimeout(resolve, this.delayMs);
      });
    } finally {
      this.inFlight -= 1;
    }
    now += this.costMs;
    if (this.problem) {
      const headers = { "Content-Type": "application/problem+json", "Retry-After": "1" };
      return new Response(JSON.stringify({ ...this.problem, definite: true }), { status: this.problem.status, headers });
    }
    if (url.pathname.endsWith("/live")) {
      const start = (stream) => stream.enqueue(new TextEncoder().encode("event: top\ndata: {}\n\n"));
      return new Response(new ReadableStream({ start }));
    }
    const { reads, ...written } = JSON.parse(body ?? "{}");
    const entries = written.entries ?? (written.member ? [written] : []);
    this.stored.push(...entries.map((entry) => entry.member));
    const json = async () => ({ ready: this.isReady, position: "1.1", entries, reads });
    return { ok: true, status: 200, headers: new Headers(), json };
  }
}

/** Most tests count requests, so by default each call has its own. */
function ring(settings = {}, names = ["eu", "us"]) {
  const regions = Object.fromEntries(names.map((name) => [name, new Region()]));
  const fetch = (url, request) => regions[new URL(url).host].respond(new URL(url), request);
  const game = new Client(names.map((name) => `http://${name}`), { fetch, merge: false, ...settings });
  const mixed = (number) => (number % 2 ? game.rank("b", number) : game.add("b", number));
  return { game, mixed, ...regions };
}

async function outcomeOf(call) {
  const began = now;
  const error = await call.then(() => undefined, (thrown) => thrown);
  return { error, waitMs: now - began };
}

/** Start `call(number)` at a fixed rate, however many are unfinished. */
async function offer(call, perS, seconds) {
  const began = now;
  const outcomes = [];
  for (let number = 0; number < perS * seconds; number++) {
    const earlyMs = began + (1_000 * number) / perS - now;
    if (earlyMs > 0) await sleep(earlyMs);
    outcomes.push(outcomeOf(call(number)));
  }
  return Promise.all(outcomes);
}

const burst = (call, length) => Promise.all(Array.from({ length }, (_, number) => outcomeOf(call(number))));
const errors = (outcomes) => outcomes.map((each) => each.error).filter(Boolean);
const longestMs = (outcomes) => Math.max(...outcomes.map((each) => each.waitMs));

virtual("no call fails when the home freezes at 70% load", async () => {
  const { mixed, eu, us } = ring();
  setTimeout(() => (eu.holds = () => true), 1_000);
  assert.deepEqual(errors(await offer(mixed, 0.7 * CAPACITY_PER_S, 12)), []);
  assert.ok(eu.stored.length && us.stored.length > 300);
  assert.ok(eu.mostInFlight <= 3 * PLACES_MIN);
});

virtual("only the attempts in flight wait for the timeout of a frozen region", async () => {
  const { game, eu } = ring();
  eu.holds = () => true;
  const outcomes = await offer((number) => game.add("b", number), 20, 6);
  assert.deepEqual(errors(outcomes), []);
  assert.equal(outcomes.filter((each) => each.waitMs > 2_500).length, PLACES_MIN);
});

virtual("a pause of the process fails no call and moves none", async () => {
  const { mixed, eu, us } = ring();
  eu.delayMs = 200;
  setTimeout(() => (now += 6_000), 50);
  assert.deepEqual(errors(await offer(mixed, 0.7 * CAPACITY_PER_S, 3)), []);
  assert.deepEqual(us.paths, []);
});

virtual("of twice as many writes as fit, the rest never leave", async () => {
  const { game, eu, us } = ring();
  const fitting = 10 * CAPACITY_PER_S;
  const outcomes = await burst((number) => game.add("b", number), 2 * fitting);
  const succeeded = outcomes.flatMap((each, number) => (each.error ? [] : [`${number}`]));
  assert.ok(succeeded.length >= 0.8 * fitting);
  assert.deepEqual(eu.stored, succeeded);
  assert.ok(longestMs(outcomes) <= 11_000);
  for (const error of errors(outcomes)) {
    assert.ok(error instanceof Overloaded && error instanceof Unreachable && error.definite);
    assert.equal(error.entries.length, 1);
  }
  assert.match(errors(outcomes)[0].message, /client is overloaded/);
  assert.deepEqual(us.paths, []);
});

virtual("of more merged writes than fit, the rest never leave", async () => {
  const { game, eu, us } = ring({ merge: true });
  eu.costMs = 3 * COST_MS;
  await game.add("b", "first"); // shows that there is one shard
  const outcomes = await burst((number) => game.add("b", number), 6_000);
  const succeeded = outcomes.flatMap((each, number) => (each.error ? [] : [`${number}`]));
  assert.ok(4_000 < succeeded.length && succeeded.length < outcomes.length);
  assert.deepEqual(eu.stored.slice(1), succeeded);
  assert.ok(longestMs(outcomes) <= 11_000);
  for (const [number, { error }] of outcomes.entries())
    if (error) assert.ok(error instanceof Overloaded && error.definite && error.entry.member === `${number}`);
  assert.deepEqual(us.paths, []);
});

virtual("no merged call fails when the home freezes", async () => {
  const { mixed, eu, us } = ring({ merge: true });
  Object.assign(eu, { costMs: 0, delayMs: 20 });
  Object.assign(us, { costMs: 0, delayMs: 20 });
  setTimeout(() => (eu.holds = () => true), 200);
  assert.deepEqual(errors(await offer(mixed, 1_000, 1)), []);
  assert.ok(us.paths.includes("/v1/entries") && us.paths.includes("/v1/ranks"));
  assert.equal(eu.stored.length + us.stored.length, 500);
  assert.ok(eu.mostInFlight <= 3 * PLACES_MIN);
});

virtual("under lasting overload the calls that succeed are prompt", async () => {
  const { game, eu } = ring({ timeoutMs: 4_000 });
  const outcomes = await offer((number) => game.add("b", number), 3 * CAPACITY_PER_S, 10);
  assert.equal(eu.stored.length, outcomes.length - errors(outcomes).length);
  assert.ok(eu.stored.length >= 0.8 * 10 * CAPACITY_PER_S);
  const waits = outcomes.slice(-600).flatMap((each) => (each.error ? [] : [each.waitMs]));
  assert.ok(waits.sort((a, b) => a - b)[waits.length >> 1] < 2_000);
});

virtual("a write that cannot leave goes to the outbox", async () => {
  const queued = [];
  const { game, eu } = ring({ timeoutMs: 1_000 });
  Object.assign(game, { hasOutbox: true, sendLater: async (...entries) => queued.push(...entries) });
  assert.deepEqual(errors(await burst((number) => game.add("b", number), 300)), []);
  assert.ok(queued.length > 100);
  assert.equal(new Set([...eu.stored, ...queued.map((entry) => entry.member)]).size, 300);
});

virtual("a distant region gets more places", async () => {
  const { game, eu } = ring();
  Object.assign(eu, { costMs: 0, delayMs: 300 });
  const outcomes = await offer((number) => game.rank("b", number), 500, 2);
  assert.deepEqual(errors(outcomes), []);
  assert.ok(longestMs(outcomes) < 2_000);
  assert.ok(PLACES_MIN < eu.mostInFlight && eu.mostInFlight <= PLACES_MAX);
});

virtual("a region that becomes slower gets more places too", async () => {
  const { game, eu } = ring();
  Object.assign(eu, { costMs: 0, delayMs: 20 });
  setTimeout(() => (eu.delayMs = 250), 500);
  const outcomes = await offer((number) => game.rank("b", number), 150, 10);
  assert.deepEqual(errors(outcomes), []);
  assert.ok(outcomes.at(-1).waitMs < 500);
});

virtual("no like fails when responses slow from 20 ms to a second", async () => {
  const { game, eu, us } = ring();
  Object.assign(eu, { costMs: 0, delayMs: 20 });
  setTimeout(() => (eu.delayMs = 1_000), 2_000);
  const outcomes = await offer((number) => game.like("b", number, "ann"), 40, 22);
  assert.equal(errors(outcomes).length, 0);
  assert.deepEqual(us.paths, []);
});

virtual("a lane grows while calls wait, and shrinks only for errors", async () => {
  const lane = new Lane(PLACES_MIN);
  let inFlight = 0;
  for (let count = 0; count < 2_000; count++) void lane.enter(Infinity).then(() => inFlight++);
  for (const [responses, isBusy, expected] of [[8, false, 20], [600, false, 256], [6, true, 250], [300, true, 16]]) {
    for (let count = 0; count < responses; count++) {
      lane.noteResponse(isBusy);
      lane.leave();
      inFlight -= 1;
    }
    await sleep(1);
    assert.equal(inFlight, expected);
  }
});

const REDIS_READS = {
  rank: (game, given) => game.rank("b", "m", given),
  top: (game, given) => game.top("b", given),
  read: (game, given) => game.read([{ board: "b" }], given),
  among: (game, given) => game.among("b", ["m"], given),
  memberRanks: (game, given) => game.memberRanks("m", given),
  rankOfScore: (game, given) => game.rankOfScore("b", 1, given),
  groups: (game, given) => game.groups("b", "country", given).next(),
  jumps: (game, given) => game.jumps("b", given),
  outliers: (game, given) => game.outliers("b", given),
  explain: (game, given) => game.explain("b", "m", given),
  request: (game, given) => game.request("GET", "/v1/boards/b/entries", { query: given }),
};

virtual("reads that need no Redis do not wait for those that do", async () => {
  for (const [name, read] of Object.entries(REDIS_READS)) {
    for (const given of [{}, { after: "1.1" }]) {
      const { game, eu } = ring({}, ["eu"]);
      Object.assign(eu, { costMs: 0, delayMs: 150 });
      const held = burst(() => read(game, given), given.after ? PLACES_MAX : PLACES_MIN);
      await sleep(1);
      eu.delayMs = 1;
      const stored = [
        game.counter("entries", given),
        game.isLiked("b", "m", "ann", given),
        game.lookup("b", ["m"], given),
        game.tier("b", "league", "m", given),
        game.finalTop("b", "day"),
      ];
      const outcomes = await Promise.all(stored.map(outcomeOf));
      assert.deepEqual(errors(outcomes), [], name);
      assert.ok(longestMs(outcomes) < 100, name);
      await held;
    }
  }
});

virtual("ranks that time out do not delay other reads from the only region", async () => {
  const { game, eu } = ring({}, ["eu"]);
  Object.assign(eu, { costMs: 0, holds: (url) => url.pathname.includes("/entries") });
  const ranks = offer((number) => game.rank("b", number), 15, 15);
  const others = await offer((number) => (number % 2 ? game.counter("c") : game.lookup("b", ["m"])), 1.5, 16);
  assert.deepEqual(errors(others), []);
  assert.ok(longestMs(others) < 100);
  const thrown = errors(await ranks);
  assert.equal(thrown.length, 225);
  assert.ok(thrown.every((error) => !(error instanceof Overloaded)));
});

virtual("other reads prefer another region after ranks have timed out", async () => {
  const { game, eu } = ring();
  eu.holds = () => true;
  await game.rank("b", "m");
  assert.ok((await outcomeOf(game.counter("c"))).waitMs < 100);
});

virtual("counters do not wait for lookups, which need Redis in computed windows", async () => {
  const { game, eu } = ring({}, ["eu"]);
  eu.holds = (url) => url.pathname === "/v1/boards/b/lookup";
  const held = burst(() => game.lookup("b", ["m"]), PLACES_MIN);
  const outcomes = await Promise.all([game.counter("c"), game.lookup("counters", ["c"])].map(outcomeOf));
  assert.ok(longestMs(outcomes) < 100);
  await held;
});

for (const [parameter, slow] of Object.entries({
  after: (game) => game.rank("b", "m", { after: "1.1" }),
  ack: (game) => game.add("b", "m", 1, { ack: "replicated" }),
})) {
  virtual(`calls with ${parameter} leave places for others`, async () => {
    const { game, mixed, eu } = ring({}, ["eu"]);
    Object.assign(eu, { costMs: 0, holds: (url) => url.searchParams.has(parameter) });
    const held = burst(() => slow(game), PLACES_MAX + 20);
    await sleep(100);
    assert.equal(eu.inFlight, PLACES_MAX);
    const outcomes = await offer(mixed, 100, 0.1);
    assert.deepEqual(errors(outcomes), []);
    assert.ok(longestMs(outcomes) < 100);
    assert.ok(longestMs(await held) <= 11_000);
  });
}

virtual("open streams hold no places", async () => {
  const { game, mixed, eu } = ring();
  const streams = Array.from({ length: 3 * PLACES_MIN }, () => game.live("b"));
  await Promise.all(streams.map((stream) => stream.next()));
  assert.equal(eu.mostInFlight, PLACES_MIN);
  assert.deepEqual(errors(await offer(mixed, 100, 0.1)), []);
  await Promise.all(streams.map((stream) => stream.return()));
});

virtual("streams do not try a frozen region in turns", async () => {
  const { game, eu, us } = ring();
  eu.holds = () => true;
  us.costMs = 0;
  const streams = Array.from({ length: 4 * PLACES_MIN }, () => game.live("b"));
  const outcomes = await burst((number) => streams[number].next(), streams.length);
  assert.equal(outcomes.filter((each) => each.waitMs > 2_500).length, PLACES_MIN);
  await Promise.all(streams.map((stream) => stream.return()));
});

virtual("the outbox does not wait for other writes", async () => {
  const { game, eu } = ring();
  eu.holds = (url) => !url.searchParams.has("partial");
  const held = burst((number) => game.add("b", number), 2 * PLACES_MIN);
  await game.sendLater({ board: "b", member: "queued", add: 1 });
  await game.flush(1_000);
  assert.deepEqual(eu.stored, ["queued"]);
  assert.deepEqual(errors(await held), []);
});

virtual("a frozen region is not reported as the client's overload", async () => {
  const { game, eu } = ring({ timeoutMs: 2_000 }, ["eu"]);
  eu.holds = () => true;
  const thrown = errors(await burst((number) => game.add("b", number), 100));
  assert.ok(thrown.every((error) => error.constructor === Unreachable));
  assert.equal(thrown.filter((error) => error.definite).length, 100 - PLACES_MIN);
});

virtual("a write that an earlier attempt may have stored is not definite", async () => {
  const { game, eu, us } = ring();
  eu.holds = us.holds = () => true;
  const thrown = errors(await burst((number) => game.add("b", number), 100));
  assert.equal(thrown.length, 100);
  assert.ok(thrown.slice(0, PLACES_MIN).every((error) => !error.definite));
  assert.ok(thrown.at(-1).definite);
});

for (const timeoutMs of [10_000, 2_000]) {
  virtual(`no call of ${timeoutMs} ms waits for a region that is known to be frozen`, async () => {
    const { game, mixed, eu } = ring({ timeoutMs });
    eu.holds = () => true;
    await offer(mixed, 5, 6);
    const outcomes = await offer(mixed, 5, 30);
    assert.deepEqual(errors(outcomes), []);
    assert.ok(longestMs(outcomes) < 500);
    eu.holds = () => false;
    await offer(mixed, 5, 8);
    assert.equal((await game.add("b", "ann")).region, "http://eu");
  });
}

virtual("reads avoid a region that is starting", async () => {
  const { game, eu } = ring();
  Object.assign(eu, { isReady: false, holds: (url) => url.pathname.startsWith("/v1/") });
  await game.rank("b", "m");
  assert.ok(longestMs(await offer((number) => game.rank("b", number), 2, 20)) < 500);
  assert.ok(eu.paths.includes("/readyz"));
});

virtual("writes avoid a region until it is ready for them", async () => {
  const { game, eu } = ring();
  const add = (member) => game.add("b", member);
  Object.assign(eu, { isReady: false, holds: (_, method) => method === "POST" });
  assert.equal((await add("first")).region, "http://us");
  assert.ok(longestMs(await offer(add, 2, 20)) < 500);
  assert.ok(eu.paths.includes("/readyz"));
  Object.assign(eu, { isReady: true, holds: () => false });
  await offer(add, 2, 6);
  assert.equal((await add("last")).region, "http://eu");
});

for (const merge of [false, true]) {
  for (const hasOutbox of [false, true]) {
    virtual(`close waits for queued calls (merge: ${merge}, outbox: ${hasOutbox})`, async () => {
      const { game, eu } = ring({ merge, outbox: hasOutbox ? new MemoryOutbox() : undefined });
      Object.assign(eu, { costMs: 0, delayMs: 20 });
      const likes = burst((number) => game.like("b", `liked-${number}`, "ann"), 100);
      const adds = burst((number) => game.add("b", number), 1_000);
      await game.close();
      assert.equal(eu.stored.length, 1_100);
      assert.deepEqual(errors([...(await likes), ...(await adds)]), []);
    });
  }
}

virtual("close waits for calls that send several requests, also through a view", async () => {
  const rows = Array.from({ length: 2_001 }, (_, member) => ({ member }));
  const summary = { refused: [], closed: {}, groups_kept: [] };
  const batchResponses = [summary, summary, summary];
  for (const [call, responses] of [
    [(game) => game.importScores("b", rows), batchResponses],
    [(game) => game.importResults("b", rows), batchResponses],
    [(game) => game.importTiers("b", "league", rows), batchResponses],
    [(game) => game.setProfiles(rows.slice(0, 501)), batchResponses],
    [(game) => game.revise("b", "day", { dryRun: true }), [{ changes: { ready: false } }, {}]],
    [(game) => game.forPlayer("ann").rank("b", "m", { after: "1.1" }), [{ code: "too_stale", definite: true }, {}]],
  ]) {
    const remaining = [...responses];
    const fetch = async () => {
      await sleep(100);
      const response = remaining.shift();
      return { status: response.code ? 503 : 200, headers: new Headers(), json: () => response, text: () => JSON.stringify(response) };
    };
    const game = new Client("http://eu", { fetch, afterMs: 500 });
    const outcome = outcomeOf(call(game));
    await game.close();
    assert.deepEqual(remaining, [], `${call}`);
    assert.equal((await outcome).error, undefined);
  }
});

virtual("close leaves the writes that time out in the outbox", async () => {
  const outbox = new MemoryOutbox();
  const { game, eu } = ring({ outbox, timeoutMs: 500 }, ["eu"]);
  eu.holds = () => true;
  const adds = burst((number) => game.add("b", number), 100);
  await game.close();
  assert.equal(await outbox.size(), 100);
  assert.deepEqual(errors(await adds), []);
});

virtual("close waits for entries on their way into a slow outbox", async () => {
  const outbox = new MemoryOutbox();
  outbox.put = (entries) => sleep(5_000).then(() => MemoryOutbox.prototype.put.call(outbox, entries));
  const { game, eu } = ring({ outbox });
  const queued = game.sendLater({ board: "b", member: "m", add: 1 });
  await game.close();
  assert.deepEqual(eu.stored, ["m"]);
  await queued;
});

virtual("every concurrent close waits, and later calls are rejected", async () => {
  const { game, eu } = ring();
  const likes = burst((number) => game.like("b", number, "ann"), 100);
  await Promise.race([game.close(), game.close()]);
  assert.equal(eu.stored.length, 100);
  await assert.rejects(game.add("b", "late"), /closed/);
  await Promise.all([likes, game.close()]);
});

virtual("close does not wait for streams, paused iterators or a caller's next calls", async () => {
  const { game } = ring();
  const [stream, pages] = [game.live("b"), game.pages("b")];
  await Promise.all([stream.next(), pages.next()]);
  void outcomeOf(stream.next());
  const polling = outcomeOf((async () => {
    for (;;) await game.counter("c");
  })());
  assert.ok((await outcomeOf(game.close())).waitMs < 1_000);
  assert.match((await polling).error.message, /closed/);
});

virtual("close ends although a call never does", async () => {
  const game = new Client("http://eu", { fetch: () => new Promise(() => {}), timeoutMs: 2_000, onRefused() {} });
  void game.add("b", "m");
  game.tally.count("c");
  void game.importScores("b", { [Symbol.asyncIterator]: () => ({ next: () => new Promise(() => {}) }) });
  assert.ok((await outcomeOf(game.close())).waitMs < 4_000);
});

virtual("at close, no write that a region has received is definite", async () => {
  for (const merge of [false, true]) {
    const thrown = [];
    const { game, eu } = ring({ merge, onRefused: (_, error) => thrown.push(error) }, ["eu"]);
    eu.holds = () => true;
    await game.sendLater({ board: "b", member: "queued", add: 1 });
    const before = burst(() => game.add("b", "m"), 5);
    const closed = game.close();
    await sleep(9_000);
    const during = burst(() => game.add("b", "m"), 5);
    await closed;
    thrown.push(...errors(await before), ...errors(await during));
    assert.equal(thrown.length, 11);
    assert.ok(thrown.every((error) => !error.definite));
  }
});

const RANGE = "day:2026-12-01..2026-12-15";
const COMPUTING_MS = 3_000;
const RANGE_READS = {
  top: (game) => game.top("b", { window: RANGE }),
  batch: (game) => game.read([{ board: "b", window: RANGE, limit: 1 }]),
  live: (game) => game.live("b", { window: RANGE }).next(),
};

for (const problem of [{ status: 503, code: "rebuilding" }, { status: 429, code: "rate_limited" }]) {
  for (const [name, read] of Object.entries(RANGE_READS)) {
    virtual(`${name} of a range is retried in the same region after ${problem.code}`, async () => {
      const { game, eu, us } = ring();
      eu.problem = problem;
      setTimeout(() => (eu.problem = undefined), 1_500);
      await read(game);
      assert.deepEqual([eu.paths.length, us.paths.length], [3, 0]);
    });
  }
}

virtual("a range that is not ready in time throws rebuilding", async () => {
  const { game, eu, us } = ring();
  Object.assign(eu, { delayMs: COMPUTING_MS, problem: { status: 503, code: "rebuilding" } });
  await assert.rejects(RANGE_READS.top(game), { code: "rebuilding" });
  assert.deepEqual(us.paths, []);
});

virtual("slow ranges neither delay nor move other reads", async () => {
  const { game, eu, us } = ring({ merge: true, timeoutMs: 2_500 });
  eu.costMs = 0;
  eu.holds = (url) => url.searchParams.has("window");
  for (let round = 0; round < 2; round++) {
    const ranges = burst((number) => game.rank("b", number, { window: RANGE }), PLACES_MAX + 1);
    const others = await burst((number) => game.rank("b", number), 20);
    assert.deepEqual(errors(others), []);
    assert.ok(longestMs(others) < 100);
    assert.equal(errors(await ranges).length, PLACES_MAX + 1);
  }
  await game.rank("b", "m");
  assert.deepEqual(us.paths, []);
});

virtual("a range fails over from a frozen region", async () => {
  const { game, eu, us } = ring();
  eu.holds = () => true;
  await RANGE_READS.top(game);
  assert.equal(us.paths.length, 1);
});
