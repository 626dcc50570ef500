// Run by tests/integration/clients/test_client_write_ranks.py, which passes the URLs of an agent with
// two shards, an agent whose Valkey is frozen, and a closed port.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "tallyring-client";
import { MemoryOutbox } from "../dist/outbox/outbox.js";

const [url, rankless, closed] = process.argv.slice(2);
const patient = { timeoutMs: 60_000, afterMs: 30_000 };
const game = new Client(url, patient);
const rank = true;
const range = (length) => Array.from({ length }, (_, number) => number);
const ranksOf = (results) => results.map((result) => result.rank);

/** Create a board, and wait until it has ranks. */
async function create(board, definition = { rule: "sum" }) {
  await game.create(board, definition);
  await game.top(board);
}

/** Write entries to one board, and wait until the ranks of every shard include them. */
async function seed(entries) {
  await game.top(entries[0].board, { after: await game.write(entries) });
}

test("each kind of write returns its rank", async () => {
  await create("ts.laps", { rule: "best", order: "low" });
  await create("ts.clips", { rule: "distinct", members: "items" });
  await seed([{ board: "ts.laps", member: "ann", score: 7 }]);
  assert.equal((await game.score("ts.laps", "ann", 8)).rank, undefined);
  assert.equal((await game.score("ts.laps", "bob", 9, { rank })).rank, 2);

  await seed(["old", "new"].flatMap((member) => ["a", "b"].map((actor) => ({ board: "ts.clips", member, actor }))));
  const liked = await game.like("ts.clips", "new", "c", { rank });
  await game.unlike("ts.clips", "new", "a");
  const unliked = await game.unlike("ts.clips", "new", "c", { after: liked, rank });
  assert.deepEqual([liked.rank, unliked.rank, unliked.score], [1, 2, { all: 1 }]);

  await game.top("counters");
  const counted = await game.count("node", 5, { rank });
  assert.equal(counted.rank, (await game.rank("counters", "node", { after: counted })).rank);
});

test("rank selects a window", async () => {
  const offset = new Date().getUTCHours() - 12;
  const day = { name: "day", zone: `Etc/GMT${offset < 0 ? "" : "+"}${offset}`, grace: "2d" }; // it is about noon there
  await create("ts.days", { rule: "sum", windows: ["all", day], key_retention: "3d" });
  await seed([{ board: "ts.days", member: "bob", add: 100, at: Date.now() - 86_400_000 }]);
  assert.equal((await game.add("ts.days", "ann", 1, { rank })).rank, 2);
  assert.equal((await game.add("ts.days", "ann", 1, { rank: "day" })).rank, 1);
});

test("each entry of a write has its own rank", async () => {
  for (const boards of [["ts.one"], ["ts.first", "ts.second"]]) {
    for (const board of boards) await create(board);
    const amounts = [["ann", 1], ["bob", 5], ["ann", 2]];
    const entries = boards.flatMap((board) => amounts.map(([member, add]) => ({ board, member, add })));
    assert.deepEqual(ranksOf((await game.write(entries, { rank })).entries), boards.flatMap(() => [2, 1, 2]));

    const crowd = boards.flatMap((board) => range(101).map((member) => ({ board, member, add: 1 })));
    assert.ok((await game.write(crowd, { rank })).entries.every((each) => !("rank" in each)));
  }
});

test("concurrent calls get their own ranks", async () => {
  await create("ts.crowd", { rule: "best" });
  await seed(range(40).map((member) => ({ board: "ts.crowd", member, score: 100 - member })));
  const written = await Promise.all(range(40).map((n) => game.score("ts.crowd", n, 0, { rank: n % 2 === 0 })));
  assert.deepEqual(ranksOf(written), range(40).map((n) => (n % 2 ? undefined : n + 1)));
});

test("a repeated write has the current rank after a failover", async () => {
  await create("ts.again");
  const entry = { board: "ts.again", member: "ann", add: 5, key: "match-1", at: Date.now() };
  await seed([entry, { board: "ts.again", member: "bob", add: 6 }]);
  const written = await new Client([closed, url], patient).write(entry, { rank });
  assert.deepEqual([written.duplicate, written.rank, written.region], [true, 2, url]);
});

test("a write counts once without a rank", async () => {
  await create("ts.unranked");
  await game.ban("eve", { board: "ts.unranked" });
  const banned = await game.add("ts.unranked", "eve", 3, { rank });
  assert.deepEqual([banned.rank, banned.score, banned.duplicate], [undefined, { all: 3 }, undefined]);
});

test("a misspelled window is rejected before the write", async () => {
  await create("ts.spelled", { rule: "sum", windows: ["all", "day", "last:7d"] });
  const entries = [{ board: "ts.spelled", member: "ann", add: 3 }, { board: "counters", member: "ts.visits", add: 1 }];
  for (const given of [entries.slice(0, 1), entries])
    await assert.rejects(game.write(given, { rank: "dya" }), { code: "unknown_window" });
  const written = await game.write(entries, { rank: "day" });
  assert.deepEqual(written.entries.map((each) => [each.rank, each.score.all]), [[1, 3], [undefined, 1]]);
  assert.equal((await game.add("ts.spelled", "bob", 9, { rank: "last:7d" })).rank, 1);
});

test("a key without a time counts once", async () => {
  await create("ts.undated");
  await game.add("ts.undated", "ann", 5, { key: "order-77", at: Date.now() - 31 * 60_000 });
  const again = await game.add("ts.undated", "ann", 5, { key: "order-77" });
  assert.deepEqual([again.duplicate, again.score], [true, { all: 5 }]);
});

test("a write succeeds while ranks are unavailable", async () => {
  for (const [boards, timeoutMs] of [[["frozen"], 60_000], [["frozen", "frozen2"], 60_000], [["frozen"], 990]]) {
    const entries = boards.map((board) => ({ board, member: `ts-${boards.length}-${timeoutMs}`, add: 3 }));
    const written = await new Client(rankless, { timeoutMs, afterMs: 200 }).write(entries, { rank });
    assert.deepEqual(written.entries.map((each) => [each.rank, each.score]), boards.map(() => [undefined, { all: 3 }]));
  }
});

test("a queued write has no rank", async (t) => {
  const queueing = new Client(closed, { outbox: new MemoryOutbox(), timeoutMs: 100, onRefused() {} });
  t.after(() => queueing.close());
  assert.deepEqual(await queueing.add("b", "ann", 1, { rank }), { member: "ann", score: {}, queued: true });
});

test("a write returns the neighbors that a read returns", async () => {
  await create("ts.near");
  await create("ts.near-clips", { rule: "distinct", members: "items" });
  await game.setProfile("ts4", "Four");
  await game.setProfile("ts-new", "New");
  await seed(range(9).map((n) => ({ board: "ts.near", member: `ts${n}`, add: 10 * n })));
  const options = { around: 2, profiles: true };
  const written = await game.add("ts.near", "ts-new", 45, options);
  const read = await game.rank("ts.near", "ts-new", { ...options, after: written });
  assert.deepEqual([written.rank, written.profile.name, written.neighbors], [5, "New", read.neighbors]);
  assert.equal(written.neighbors[2].profile.name, "Four");

  await seed(["a", "b", "c"].map((actor) => ({ board: "ts.near-clips", member: "old", actor })));
  const liked = await game.like("ts.near-clips", "new", "a", { around: 1 });
  const again = await game.like("ts.near-clips", "new", "b", { around: 1, after: liked });
  for (const each of [liked, again]) assert.deepEqual(each.neighbors.map((row) => row.member), ["old"]);
});

test("an invalid rank is rejected before the write", async () => {
  for (const invalid of ["", 1]) await assert.rejects(game.add("b", "ann", 1, { rank: invalid }), { code: "malformed" });
  for (const around of [-1, 101, 1.5, "2", true])
    await assert.rejects(game.add("b", "ann", 1, { around }), { code: "malformed", message: /around/ });
});
