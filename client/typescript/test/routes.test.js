// Run by tests/integration/clients/test_client_routes.py, which passes the URL of an agent with a
// certified day, and the agent's time. It fails unless these methods reach every route.
import assert from "node:assert/strict";
import { mock, test } from "node:test";
import { Client } from "tallyring-client";

const game = new Client(process.argv[2], { timeoutMs: 60_000, afterMs: 30_000 });
const now = Number(process.argv[3]);
const DAY = "day:2026-11-30";
const MIDNIGHT = Date.UTC(2026, 11, 2);
mock.method(Date, "now", () => now);

const members = (page) => page.entries.map((row) => row.member);

async function all(items) {
  const list = [];
  for await (const item of items) list.push(item);
  return list;
}

test("writes and ranks", async () => {
  await game.add("b", "bob", 2);
  const after = await game.write([
    { board: "b", member: "ann", add: 1 },
    { board: "counters", member: "matches", add: 1 },
  ]);
  const ann = await game.rank("b", "ann", { previous: true, exact: true, after });
  assert.deepEqual([ann.rank, ann.previous], [2, { window: DAY, rank: 1, score: 9, total: 4 }]);
  const [bob] = await game.read([{ board: "b", member: "bob", previous: true, exact: true }]);
  assert.deepEqual([bob.rank, bob.previous.rank], [1, 2]);
  assert.deepEqual(members(await game.top("b")), ["bob", "ann"]);
  assert.deepEqual((await game.among("b", ["ann", "zoe"])).missing, ["zoe"]);
  const compare = "previous";
  const compared = [
    await game.among("b", ["ann", "bob"], { compare }),
    ...(await all(game.pages("b", { limit: 1, compare }))),
  ];
  const rows = [...compared.flatMap((page) => page.entries), await game.rank("b", "bob", { compare })];
  assert.deepEqual(rows.map((row) => row.compared_rank), [2, 1, 2, 1, 2]);
  assert.deepEqual(compared[2].compared, { window: DAY, state: "certified", version: 0 });
  const levels = await game.memberRanks("bob", { limit: 1, cursor: null });
  assert.equal(levels.boards[0].entry.rank, (await game.rank("b", "bob")).rank);
  assert.notEqual((await game.memberRanks("bob", { cursor: levels.next })).boards[0].board, "b");
  assert.deepEqual((await game.memberRanks("bob", { prefix: "count" })).boards.map((row) => row.entry), [null]);
  assert.deepEqual((await all(game.boards({ prefix: "count" }))).map((row) => row.board), ["counters"]);
  assert.equal((await game.rankOfScore("b", 3)).rank, 1);
  const once = { key: "m1", at: now - 1 };
  await game.count("matches", 2, once);
  const again = await game.count("matches", 2, once);
  assert.deepEqual([again.duplicate, await game.counter("matches", { after: again })], [true, 3]);
});

test("a signed URL opens the live stream", async () => {
  const { region, url } = await game.liveUrl("b", { limit: 1 });
  let text = "";
  for await (const chunk of (await fetch(region + url)).body.pipeThrough(new TextDecoderStream()))
    if (/^data:.*\n/m.test((text += chunk))) break;
  assert.deepEqual(members(JSON.parse(text.match(/^data:(.*)/m)[1])), ["bob"]);
});

test("groups and divisions", async () => {
  const league = { name: "league", size: 3, bands: [{ name: "up", top: 1 }] };
  await game.define("xp", { rule: "sum", groups: [{ name: "country" }, league] });
  const players = Array.from({ length: 8 }, (_, n) => `m${n}`);
  let after;
  for (const [n, member] of players.entries()) {
    const groups = { country: n % 2 ? "DE" : "São Tomé & Príncipe", league: "gold" };
    after = await game.add("xp", member, n, { groups });
  }
  const countries = await all(game.groups("xp", "country", { after }));
  assert.deepEqual(countries.map((each) => each.size), [4, 4]);
  const own = await game.rank("xp", "m2", { group: "country", around: 1 });
  assert.deepEqual([own.group, own.rank, own.total], [countries[1].group, 3, 4]);
  assert.deepEqual(own.neighbors.map((row) => row.member), ["m4", "m0"]);
  const pages = await all(game.pages("xp", { group: own.group, limit: 3 }));
  assert.deepEqual(pages.map(members), [["m6", "m4", "m2"], ["m0"]]);

  const seated = [];
  for await (const { group, tier, size } of game.groups("xp", "league")) {
    const division = members(await game.top("xp", { group }));
    assert.deepEqual([tier, size <= 3, size], ["gold", true, division.length]);
    assert.deepEqual(division, players.filter((name) => division.includes(name)).reverse());
    const [leader] = await game.read([{ board: "xp", member: division[0], group: "league" }]);
    assert.deepEqual([leader.group, leader.rank, leader.band], [group, 1, "up"]);
    seated.push(...division);
  }
  assert.deepEqual(seated.sort(), players);

  after = await game.add("xp", "m7", 0, { groups: { country: null }, at: now + 1 });
  await assert.rejects(game.rank("xp", "m7", { group: "country", after }), { code: "not_ranked" });
  for await (const top of game.live("xp", { group: "country:DE", after })) {
    assert.deepEqual(members(top), ["m5", "m3", "m1"]);
    break;
  }
});

test("likes and results", async () => {
  await game.create("likes", { rule: "distinct", members: "players" });
  const liked = await game.like("likes", "clip", "ann", { at: now - 1 });
  assert.deepEqual(await all(game.likes("likes", "clip", { after: liked })), ["ann"]);
  const unliked = await game.unlike("likes", "clip", "ann");
  assert.equal(await game.isLiked("likes", "clip", "ann", { after: unliked }), false);
  await game.define("laps", { rule: "best", results: "keep", windows: ["day"] });
  await game.score("laps", "ann", 5, { key: "slow" });
  await game.score("laps", "ann", 9, { key: "fast/1" });
  const after = await game.retractResult("laps", "ann", "fast/1");
  assert.deepEqual(after.score, { "day:2026-12-01": 5 });
  const results = await all(game.results("laps", "ann", { after }));
  assert.deepEqual(results.map((each) => each.retracted), [true, false]);
  assert.deepEqual((await game.removeScore("b", "bob", { window: "all" })).previous, { all: 9 });
  await game.define("merged", { rule: "sum" });
  const planned = await game.mergeMember(17, { into: 18, dryRun: true, after: await game.add("merged", 17, 5) });
  const merged = await game.mergeMember(17, { into: 18, boards: ["merged"] });
  assert.deepEqual(merged.moved, planned.moved);
  assert.equal((await game.rank("merged", 18, { after: merged })).score, 5);
  assert.equal((await game.disqualify("merged", "all", 17)).merged, "out");
});

test("profiles", async () => {
  await game.setProfiles([{ member: "cy", name: "Cy" }]);
  await game.deleteProfile("cy");
  const after = await game.setProfile("ann", "Ann", { data: 7 });
  assert.deepEqual(await game.profile("ann", { after }), { name: "Ann", data: 7 });
  const [own] = await game.read([{ board: "b", member: "ann" }], { after, profiles: true });
  assert.equal(own.profile.name, "Ann");
  assert.deepEqual(await all(game.profiles()), [{ member: "ann", name: "Ann", data: 7 }]);
});

test("final standings", async () => {
  const [{ window }] = (await game.finals(undefined, { board: "b" })).finals;
  assert.equal((await game.finalRank("b", window, "ann")).band, "gold");
  assert.equal((await game.finalTop("b", window)).total, 4);
  assert.equal((await game.finalTop("b", window, { merges: true })).entries[0].merged, null);
  await game.ban("cy");
  const late = await game.lateChanges("b", window);
  assert.deepEqual(late.banned_entries.map((row) => row.member), ["cy"]);
  assert.equal((await game.disqualify("b", window, "ann", { reason: "bot" })).certified, true);
  const listed = await all(game.disqualifications({ board: "b", window: "previous:day" }));
  assert.deepEqual(listed.map((row) => [row.member, row.window]), [["ann", window]]);
  assert.deepEqual(await all(game.disqualifications({ member: "cy" })), []);
  assert.equal((await game.revise("b", window, { dryRun: true })).changes.leaves, 2);
  const [review] = await game.reviews({ board: "b" });
  assert.equal(review.needs_revision, true);
  assert.equal((await game.approve("b", window, review.hash)).held, false);
  assert.equal((await game.reinstate("b", window, "ann")).hidden, false);
});

test("moderation", async () => {
  const jumps = await game.jumps("b", { history: 1, percent: 50, after: await game.add("b", "dee", 6) });
  assert.deepEqual(jumps.entries.map((row) => [row.member, row.best, row.percent]), [["dee", 3, 100]]);
  const board = "coins";
  await game.define(board, { rule: "sum" });
  const honest = Array.from({ length: 30 }, (_, n) => ({ board, member: `m${n}`, add: n }));
  let after = await game.write([{ board, member: "eve", add: 9_000 }, ...honest]);
  assert.deepEqual(members(await game.outliers(board, { after })), ["eve"]);
  after = await game.ban("eve", { board, reason: "bot", until: MIDNIGHT });
  assert.equal((await game.top(board, { after })).total, 30);
  const why = await game.explain(board, "eve");
  assert.deepEqual([why.ranked, Date.parse(why.bans[0].until)], [false, MIDNIGHT]);
  assert.equal((await game.banStatus("eve", { board })).reason, "bot");
  assert.equal((await game.banStatus("eve")).banned, false);
  after = await game.unban("eve", { board });
  assert.equal((await game.top(board, { after })).total, 31);
  // URL parsing would turn this into a request to lift the global ban.
  await assert.rejects(game.unban("cy", { board: ".." }), { code: "malformed" });
  assert.equal((await game.unban("cy")).changed, true);
  assert.equal(await game.erasure("eve"), null);
  const erased = await game.erase("eve");
  assert.deepEqual([erased.changed, (await game.erasure("eve")).member], [true, "eve"]);
});

test("boards and windows", async () => {
  const names = (await all(game.boards())).map((each) => each.board);
  assert.deepEqual(names, ["b", "coins", "counters", "laps", "likes", "merged", "xp"]);
  assert.equal(Date.parse((await game.board("b")).windows[0].next_reset), MIDNIGHT);
  const [, yesterday] = await all(game.windows("b"));
  assert.deepEqual([yesterday.window, yesterday.state], [DAY, "certified"]);
  await game.create("track.*", { rule: "best" });
  const after = await game.score("track.a", "ann", 1);
  assert.deepEqual(await all(game.familyBoards("track.*", { after })), [{ board: "track.a", total: 1 }]);
});

test("leagues", async () => {
  const tiers = [{ name: "low", promote: 1 }, { name: "high" }];
  const groups = [{ name: "league", size: 2, tiers }, { name: "country" }];
  await game.define("cup", { rule: "sum", windows: ["week"], groups });
  const imported = await game.importTiers("cup", "league", [{ member: "ann", tier: "high" }]);
  await game.add("cup", "ann", 3);
  let after = await game.setTier("cup", "league", "ann", "low");
  const { source } = await game.tier("cup", "league", "ann", { after });
  assert.deepEqual([imported.changed, source], [1, "administrator"]);
  const [row] = (await game.top("cup", { group: "league", groupOf: "ann", after })).entries;
  assert.deepEqual([row.score, row.tier, row.move], [3, "low", "up"]);
  after = await game.setGroups("cup", "bob", { country: "DE" });
  const page = await game.top("cup", { group: "country", groupOf: "bob", after });
  assert.deepEqual([page.group, page.total], ["country:DE", 0]);
});

test("counters and feeds", async () => {
  const rows = Array.from({ length: 1100 }, (_, n) => ({ member: `page:${1000 + n}`, score: n }));
  await game.importScores("counters", rows);
  const reset = await game.setCounter("page:1007", 0);
  assert.deepEqual([reset.previous, (await game.deleteCounter("page:1008")).value], [7, 0]);
  const listed = await all(game.listCounters("page:", { after: reset }));
  assert.deepEqual([listed.length, listed[7]], [1099, { name: "page:1007", value: 0 }]);
  assert.deepEqual(await game.counters(["page:1009", 5]), { "page:1009": 9, 5: 0 });
  await game.define("hearts", { rule: "distinct", members: "items", windows: [{ name: "day" }] });
  const unliked = await game.unlike("hearts", 1, 1, { after: await game.like("hearts", 1, 1, { after: "" }) });
  const after = await game.like("hearts", 2, 1, { after: unliked.position, at: new Date(now) });
  const { scores } = await game.lookup("hearts", [1, 2, 3], { actor: 1, after });
  assert.deepEqual(scores.map((row) => [row.score, row.present]), [[0, false], [1, true], [0, false]]);
  assert.deepEqual((await all(game.listScores("hearts"))).map((row) => row.score), [0, 1]);
  const periods = await game.history("hearts", 2, { start: "2026-11-30", end: new Date(MIDNIGHT) });
  assert.deepEqual(periods.map((period) => period.score), [0, 1]);
});
