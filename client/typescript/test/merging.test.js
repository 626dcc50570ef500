// The rules of merging and page sharing, against a region whose responses the tests control.
// Run by tests/integration/clients/test_typescript_merging.py.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { test } from "node:test";
import { Client, Refused, TallyringError, Unreachable } from "tallyring-client";
import { shardCount } from "../dist/batching/shards.js";

const settle = () => new Promise(setImmediate);
const range = (length) => Array.from({ length }, (_, number) => number);
const page = () => ({ entries: [{ member: "ann", data: { kart: 7 } }], max_lag_ms: 5 });

/** A client whose clock stands still, and whose requests wait until the test calls `respond`. */
async function scripted(t, settings = {}) {
  const clock = { now: 0 };
  t.mock.method(performance, "now", () => clock.now);
  const requests = [];
  const fetch = (url, init) =>
    new Promise((resolve) => {
      const { pathname, search } = new URL(url);
      const body = JSON.parse(init.body ?? "{}");
      const success = () => ({
        position: "1-1-1",
        entries: (body.entries ?? [body]).map(({ member }) => ({ member })),
        reads: body.reads?.map(({ member }) => ({ member })),
      });
      const respond = (document = success(), status = 200) => resolve(new Response(JSON.stringify(document), { status }));
      requests.push({ target: pathname + search, body, respond });
    });
  const game = new Client("http://eu", { fetch, merge: true, ...settings });
  /** Wait for `count` requests, and take all that were sent. */
  async function take(count) {
    do await settle();
    while (requests.length < count);
    return requests.splice(0);
  }
  /** Respond to every request until the calls have ended. Returns the requests. */
  async function finish(calls) {
    const served = [];
    let isDone = false;
    void Promise.allSettled(calls).then(() => (isDone = true));
    while (!isDone) {
      for (const request of await take(0)) {
        served.push(request);
        request.respond();
      }
    }
    return served;
  }
  await finish([game.add("b", "first")]); // shows that there is one shard
  return { game, clock, take, finish };
}

test("no timer delays consecutive calls", { timeout: 10_000 }, async (t) => {
  const { game, finish } = await scripted(t);
  t.mock.method(globalThis, "setTimeout", () => undefined); // no timer fires
  const calls = [
    () => game.add("b", "ann"),
    () => game.rank("b", "ann", { after: "1-1-1" }),
    () => game.rank("b", "ann"),
    () => game.top("b"),
  ];
  for (const call of calls) for (const _ of range(4)) assert.equal((await finish([call()])).length, 1);
});

test("two calls leave alone, and the rest in batches of 16 that do not wait for them", async (t) => {
  const { game, take } = await scripted(t);
  for (const [call, field] of [[(n) => game.add("b", n), "entries"], [(n) => game.rank("b", n), "reads"]]) {
    const calls = range(21).map(call);
    const requests = await take(4);
    assert.deepEqual(requests.map(({ body }) => body[field]?.length), [undefined, undefined, 16, 3]);
    for (const request of requests) request.respond();
    const members = (await Promise.all(calls)).map(({ member }) => member);
    assert.deepEqual(members.slice(2), range(21).slice(2).map(String));
  }
});

test("writes that wait for ranks delay no other write", { timeout: 10_000 }, async (t) => {
  const { game, take, finish } = await scripted(t);
  const ranked = range(32).map((number) => game.add("b", number, 1, { rank: true }));
  const held = await take(32);
  assert.equal((await finish([game.add("b", "ann")])).length, 1);
  for (const request of held) request.respond();
  await Promise.all(ranked);
});

test("calls that a batch would change are never merged", async (t) => {
  const { game, finish } = await scripted(t);
  const [view, unmerged] = [game.forPlayer("ann"), await scripted(t, { merge: false })];
  for (const call of [
    () => game.like("b", "m", "ann"),
    () => game.add("b", "m", 1, { ack: "replicated" }),
    () => game.add("b", "m", 1, { rank: true }),
    () => game.write([{ board: "b", member: "m", add: 1 }, { board: "c", member: "m", add: 1 }]),
    ...[{ after: "1-1-1" }, { compare: "previous" }, { details: false }, { around: 11 }, { around: "1" }].map(
      (options) => () => game.rank("b", "m", options),
    ),
    () => game.top("b", { after: "1-1-1" }),
    () => view.rank("b", "m"),
    () => view.top("b"),
  ]) {
    assert.equal((await finish(range(6).map(call))).length, 6, `${call}`);
  }
  const calls = range(6).flatMap((n) => [unmerged.game.add("b", n), unmerged.game.rank("b", n), unmerged.game.top("b")]);
  assert.equal((await unmerged.finish(calls)).length, calls.length);
});

test("a customized fetch sends each call in its caller's context, unless merge is true", async (t) => {
  const callers = new AsyncLocalStorage();
  let requests = [];
  const fetch = async (url, init) => {
    const { entries, reads, ...entry } = JSON.parse(init.body ?? "{}");
    requests.push({ caller: callers.getStore(), member: entry.member });
    await settle();
    return Response.json({ position: "1-1-1", entries: entries ?? [entry], reads });
  };
  async function requestsOfTenCallers(game, call) {
    await game.add("b", "first");
    requests = [];
    await Promise.all(range(10).map((n) => callers.run(`${n}`, () => call(game, n))));
    return requests;
  }
  const createdEarlier = new Client("http://eu");
  t.mock.method(globalThis, "fetch", fetch);
  for (const call of [(game, n) => game.add("b", n), (game, n) => game.rank("b", n), (game) => game.top("b")]) {
    for (const game of [new Client("http://eu", { fetch }), new Client("http://eu"), createdEarlier]) {
      const sent = await requestsOfTenCallers(game, call);
      assert.deepEqual(sent.map(({ caller }) => caller), range(10).map(String));
      assert.ok(sent.every(({ caller, member = caller }) => member === caller));
    }
    for (const settings of [{ fetch, merge: true }, { merge: true }])
      assert.ok((await requestsOfTenCallers(new Client("http://eu", settings), call)).length < 10);
  }
});

test("a waiting write is validated and copied at the call", async (t) => {
  const { game, finish } = await scripted(t);
  const data = { lap: 1 };
  const calls = range(4).map((n) => game.score("b", n, 1, { data }));
  const invalid = assert.rejects(game.score("b", "m", 1, { data: 1n }), TypeError);
  data.lap = 2;
  const batch = (await finish(calls)).at(-1);
  assert.deepEqual(batch.body.entries.map((entry) => entry.data), [{ lap: 1 }, { lap: 1 }]);
  await invalid;
});

test("closing sends the waiting calls at once", async (t) => {
  const { game, take } = await scripted(t);
  const calls = range(5).flatMap((n) => [game.add("b", n), game.rank("b", n)]);
  const closed = game.close();
  const requests = await take(0);
  for (const request of requests) request.respond();
  assert.equal(requests.length, 6);
  await Promise.all([...calls, closed]);
});

test("a write whose batch may have stored it is not definite", async (t) => {
  const unknown = { code: "internal", definite: false };
  const partly = { position: "1-1-1", entries: [null, null], refused: range(2).map((index) => ({ ...unknown, index })) };
  for (const failure of [[unknown, 500], [partly, 200], ["not an agent", 200]]) {
    const { game, take } = await scripted(t);
    const calls = Promise.allSettled(range(4).map((n) => game.add("b", n)));
    const [first, second, batch] = await take(3);
    batch.respond(...failure);
    for (const request of [first, second, ...(await take(2))]) request.respond({ code: "forbidden", definite: true }, 403);
    assert.deepEqual((await calls).map(({ reason }) => reason.problem.definite), [true, true, false, false]);
  }
});

test("each call of a failed batch gets its own error", async (t) => {
  const { game, clock, take } = await scripted(t);
  const calls = Promise.allSettled(range(4).map((n) => game.add("b", n)));
  const requests = await take(3);
  clock.now += 60_000;
  for (const request of requests) request.respond("", 502);
  const errors = (await calls).map(({ reason }) => reason);
  assert.ok(errors.every((error) => error.constructor === Unreachable && !error.definite));
  assert.deepEqual(errors.map((error) => error.entry.member), ["0", "1", "2", "3"]);
});

test("positions show the number of shards", () => {
  const positions = ["a-1-f", "1:a-1-0f", "1:a-1-00", "3:a-1-00f0,0:a-1-001", "1:a-1-000000f"];
  assert.deepEqual(positions.map(shardCount), [1, 2, 2, 4, 64]);
});

test("identical pages share a recent request, but no result or error", async (t) => {
  const { game, clock, take } = await scripted(t);
  const pages = [game.top("b"), game.top("b"), game.top("b", { limit: 3 })];
  const changed = pages[0].then((first) => (first.entries[0].data.kart = 0));
  clock.now += 100;
  const failures = Promise.allSettled([game.top("b"), game.top("b")]);
  const [shared, shorter, later, ...others] = await take(3);
  assert.deepEqual(others, []);
  shared.respond(page());
  shorter.respond(page());
  later.respond({ code: "unknown_board", definite: true }, 404);
  await changed;
  assert.equal((await pages[1]).entries[0].data.kart, 7);
  const [first, second] = (await failures).map(({ reason }) => reason);
  assert.ok(second instanceof Refused && second.code === "unknown_board" && first.problem !== second.problem);
});

test("maxAgeMs keeps a page from when it was requested, but no error", async (t) => {
  const { game, clock, take, finish } = await scripted(t);
  const kept = { maxAgeMs: 1_000 };
  const failed = assert.rejects(game.top("b", kept), { code: "unknown_board" });
  (await take(1))[0].respond({ code: "unknown_board", definite: true }, 404);
  await failed;
  const first = game.top("b", kept);
  clock.now += 600;
  (await take(1))[0].respond(page());
  (await first).entries.pop();
  clock.now += 399;
  assert.deepEqual(await game.top("b", kept), { ...page(), max_lag_ms: 404, includes_after: true });
  assert.equal((await finish([game.top("b"), game.top("b", { ...kept, after: "1-1-1" })])).length, 2);
  clock.now += 1;
  assert.equal((await finish([game.top("b", kept)])).length, 1);
  for (const maxAgeMs of [-1, NaN, "5", null]) await assert.rejects(game.top("b", { maxAgeMs }), { code: "malformed" });
  await game.close();
  await assert.rejects(game.top("b", kept), TallyringError);
});

test("the oldest of too many kept pages is dropped", async (t) => {
  const { game, finish } = await scripted(t);
  const top = (offset) => game.top("b", { offset, maxAgeMs: Infinity });
  await finish([top(0)]);
  await finish(range(1_000).map((n) => top(n + 1)));
  assert.deepEqual((await finish([top(0), top(1_000)])).map(({ target }) => target), [
    "/v1/boards/b/entries?limit=10&offset=0",
  ]);
});
