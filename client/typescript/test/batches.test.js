// Run by tests/integration/clients/test_client_batches.py, which passes the URLs of two regions, of
// one that stores only a batch's first entry and of a closed port, and pairs of members in different
// shards.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "tallyring-client";
import { MemoryOutbox } from "../dist/outbox/outbox.js";

const [eu, us, halfDown, closed, members] = process.argv.slice(2);
const pairs = JSON.parse(members);
const patient = { timeoutMs: 60_000, afterMs: 30_000 };
const game = new Client(eu, patient);
const at = Date.now();

const entry = (board, member, add) => ({ board, member, add, at, key: `${board}-${member}` });
const each = (written, field) => written.entries.map((outcome) => outcome[field]);
const failure = (write) => write.then(assert.fail, (error) => error);

test("a rejected entry rejects its member's other entries", async () => {
  const [ann, bob] = pairs.pop();
  const own = [entry("coins", ann, 1), entry("xp", ann, 100)];
  for (const [sent, definite] of [[own, true], [[...own, entry("coins", bob, 1)], false]]) {
    const { code, entries, problem } = await failure(game.write(sent));
    assert.deepEqual([code, entries, problem.definite], ["out_of_range", own, definite]);
  }
  assert.equal((await game.add("coins", ann, 0)).score.all, 0);
  assert.equal((await game.add("coins", bob, 0)).score.all, 1);
  await assert.rejects(game.write([]), TypeError);
});

test("only trend boards lose their keys", async () => {
  const [ann, bob] = pairs.pop();
  const entries = [entry("xp", ann, 1), entry("hot", bob, 2), entry("viral", bob, 3)];
  const written = await game.write(entries);
  assert.deepEqual(each(written, "score"), [{ all: 1 }, { all: 2 }, { all: 3 }]);
  assert.deepEqual(each(await game.write(entries.slice(0, 1)), "duplicate"), [true]);
});

test("only the failed shard's entries fail over", async () => {
  const [ann, bob] = pairs.pop();
  const failing = new Client([halfDown, us], patient);
  const after = await failing.write([entry("xp", ann, 1), entry("xp", bob, 2)]);
  assert.deepEqual(each(after, "region"), [halfDown, us]);
  assert.equal(after.position, each(after, "position").join());
  const page = await game.among("xp", [ann, bob], { after });
  assert.deepEqual([page.includes_after, each(page, "score")], [true, [2, 1]]);
});

test("an unknown outcome without a key is not replicated twice", async () => {
  const entries = pairs.pop().map((member) => entry("hot", member, 1));
  const failing = new Client([halfDown, us], patient);
  const error = await failure(failing.write(entries, { ack: "replicated" }));
  assert.deepEqual([error.code, error.entries], ["busy", entries.slice(1)]);
});

test("entries without keys fail over only if all are definite", async () => {
  const [ann, bob] = pairs.pop();
  const [first, unsent, unknown] = [entry("hot", ann, 1), entry("hot", bob, 10), entry("hot", bob, 11)];
  const write = (...entries) => new Client([halfDown, us], patient).write(entries, { ack: "replicated" });
  const { entries, problem } = await failure(write(first, unsent, unknown));
  assert.deepEqual([entries, problem.definite], [[unsent, unknown], false]);
  assert.deepEqual(each(await write(first, unsent), "region"), [halfDown, us]);
});

test("without a region all entries are returned or queued", async () => {
  const entries = pairs.pop().map((member) => entry("xp", member, 1));
  const error = await failure(new Client(closed, { timeoutMs: 100 }).write(entries));
  assert.deepEqual(error.entries, entries);
  const outbox = new MemoryOutbox();
  const offline = new Client(closed, { outbox, timeoutMs: 100 });
  const written = await offline.write(entries);
  assert.deepEqual([written.queued, ...each(written, "queued")], [true, true, true]);
  await offline.close();
  const online = new Client(eu, { outbox, ...patient });
  await online.flush();
  assert.deepEqual(each(await online.write(entries), "duplicate"), [true, true]);
});
