// Run by tests/integration/clients/test_client_families.py, which passes the URLs of an agent with
// two shards, and of a closed port.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "tallyring-client";
import { MemoryOutbox } from "../dist/outbox/outbox.js";

const [url, closed] = process.argv.slice(2);
const patient = { timeoutMs: 60_000, afterMs: 30_000 };
const game = new Client(url, patient);
const members = (rows) => rows.map((row) => row.member);

async function boardsOf(family, options) {
  const names = [];
  for await (const { board } of game.familyBoards(family, options)) names.push(board);
  return names;
}

test("first example", async () => {
  await game.create("lap.*", { rule: "best", order: "low", windows: ["all", "week"] });
  assert.equal((await game.top("lap.unplayed")).total, 0);
  const lap = await game.score("lap.8f3a", "ann", 61_234, { data: { ghost: "g17" }, rank: true });
  assert.equal(lap.rank, 1);
  assert.deepEqual((await game.top("lap.8f3a")).entries[0].data, { ghost: "g17" });
  const { boards } = await game.memberRanks("ann", { prefix: "lap." });
  assert.deepEqual(boards.map((row) => [row.board, row.entry.rank]), [["lap.8f3a", 1]]);
  assert.equal((await game.board("lap.8f3a")).family, "lap.*");
});

test("reads", async () => {
  await game.create("look.*", { rule: "best" });
  await game.top("look.a", { after: await game.setProfile("bob", "Bob B.") });
  const laps = [["a", "ann", 3], ["a", "bob", 2], ["a", "cy", 1], ["b", "bob", 9]];
  const after = await game.write(laps.map(([name, member, score]) => ({ board: `look.${name}`, member, score })));
  const rank = await game.rank("look.a", "bob", { around: 1, profiles: true, after });
  assert.deepEqual([rank.profile.name, members(rank.neighbors)], ["Bob B.", ["ann", "cy"]]);
  assert.deepEqual((await game.among("look.b", ["ann", "bob"])).missing, ["ann"]);
  const [top, whole] = await game.read([{ board: "look.a" }, { board: "look.*" }]);
  assert.deepEqual([top.total, whole.code], [3, "malformed"]);
  for await (const page of game.live("look.new")) {
    if (page.total) break;
    await game.score("look.new", "dee", 1);
  }
});

test("corrections, imports, reset and retirement", async () => {
  await game.create("edit.*", { rule: "best" });
  assert.equal((await game.importScores("edit.a", [{ member: "ann", score: 5 }])).imported, 1);
  assert.equal((await game.importScores("edit.*", [{ member: "ann", score: 7, board: "edit.b" }])).imported, 1);
  assert.deepEqual((await game.setScore("edit.a", "ann", 1, { reason: "test" })).previous, { all: 5 });
  assert.deepEqual((await game.removeScore("edit.*", "ann")).boards, ["edit.a", "edit.b"]);
  await game.request("DELETE", "/v1/boards/edit.a");
  await assert.rejects(game.score("edit.a", "cy", 1), { code: "board_retired" });
  await game.request("POST", "/v1/boards/edit.a/reset");
  const after = await game.score("edit.a", "eve", 1);
  assert.deepEqual(members((await game.top("edit.a", { after })).entries), ["eve"]);
});

test("the outbox delivers to new boards", async () => {
  await game.create("later.*", { rule: "sum" });
  const outbox = new MemoryOutbox();
  const offline = new Client(closed, { timeoutMs: 200, outbox });
  assert.ok((await offline.add("later.a", "ann", 2)).queued);
  await offline.close();
  const online = new Client(url, { ...patient, outbox });
  await online.flush(30_000);
  await online.close();
  const after = await game.add("later.b", "ann", 2);
  assert.deepEqual(await boardsOf("later.*", { after }), ["later.a", "later.b"]);
});

test("concurrent calls for different boards, and their list in pages", async () => {
  await game.create("lots.*", { rule: "best" });
  const boards = Array.from({ length: 1_100 }, (_, number) => `lots.${String(number).padStart(4, "0")}`);
  await Promise.all(boards.map((board) => game.score(board, "ann", 1)));
  const after = await game.score(boards[0], "ann", 2);
  assert.deepEqual(await boardsOf("lots.*", { after }), boards);
  assert.deepEqual(await boardsOf("lots.*", { prefix: "lots.109" }), boards.slice(1_090));
  const listed = [];
  for await (const row of game.listScores("lots.*", { after })) listed.push(row.board);
  assert.deepEqual(listed, boards);
  const ranks = await Promise.all(boards.map((board) => game.rank(board, "ann")));
  assert.deepEqual(ranks.map((rank) => rank.board), boards);
});
