// Run by tests/integration/clients/test_client_rewards.py, which passes the URL of an agent with a
// certified day.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "tallyring-client";

const game = new Client(process.argv[2], { timeoutMs: 60_000 });

test("a member's certified result", async () => {
  const own = await game.finalRank("b", "previous:day", "cy", { group: "team" });
  assert.deepEqual([own.group, own.rank, own.band], ["team:red", 2, "down"]);
  const page = await game.finalTop("b", own.window, { group: own.group });
  assert.deepEqual(page.entries.map((row) => row.member), ["ann", "cy"]);
  const [ann] = await game.read([{ board: "b", window: own.window, member: "ann", final: true }]);
  assert.equal(ann.band, "gold");
});

test("the feed leads to every row", async () => {
  const { finals: [final], next } = await game.finals(undefined, { board: "b" });
  const members = [];
  for await (const page of game.finalPages(final, { limit: 3 })) {
    members.push(...page.entries.map((row) => row.member));
  }
  assert.deepEqual(members, ["ann", "bob", "cy", "dee"]);
  assert.deepEqual((await game.finals(next, { board: "b" })).finals, []);
  await assert.rejects(game.finalPages({ ...final, hash: "0" }).next(), { code: "final_changed" });
});

test("each result is yielded once, with the previous one after a revision", async () => {
  const store = new Map();
  const results = async (limit) => {
    const taken = [];
    for await (const { member, previous, row } of game.finalResults(store, { board: "b" })) {
      if (taken.length === limit) break;
      taken.push([member, previous?.rank, row?.rank].join());
    }
    return taken;
  };
  assert.deepEqual(await results(1), ["ann,,1"]);
  assert.deepEqual(await results(1), ["bob,,2"]);
  await game.disqualify("b", "previous:day", "ann");
  const { version } = await game.revise("b", "previous:day", { reason: "ann is a bot" });
  while ((await game.finalTop("b", "previous:day")).certificate.version < version) {
    await new Promise((resolve) => setTimeout(resolve, 20));
  }
  // The result at which the consumer stopped may have been paid, so it is repeated first.
  assert.deepEqual(await results(), ["cy,,3", "bob,2,1", "cy,3,2", "dee,,3", "ann,1,"]);
  store.delete("tallyring/cursor/b");
  assert.deepEqual(await results(), []);
});
