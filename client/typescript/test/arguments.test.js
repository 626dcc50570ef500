// Run by tests/integration/clients/test_client_arguments.py, which passes an agent's URL and a folder.
import assert from "node:assert/strict";
import { writeFile } from "node:fs/promises";
import { test } from "node:test";
import { Client } from "tallyring-client";
import { FileOutbox } from "tallyring-client/file-outbox";

const [url, folder] = process.argv.slice(2);
const malformed = { code: "malformed" };
// Every other method is called, and each of its parameters needs a sample.
const SKIPPED = `constructor start close flush rejected discardRejected request started requestWithRegion itemsByCursor itemsByOffset
  sendOrQueue writeAfter identified importer sendLater forPlayer create define update finals finalPages finalResults
  finalTop readRanks revise approve lateChanges take restore`.split(/\s+/);

function samples(id) {
  const row = { board: "b", member: id, actor: id, key: id, tier: id, groups: { clan: id }, at: 1 };
  const options = { ...row, groupOf: id };
  return {
    ...{ window: "w", league: "l", grouping: "g", score: 1, amount: 1, query: {}, "setProfile.name": "Ann" },
    ...{ ...row, counter: id, name: id, members: [id], rows: [row], options, given: options },
    ...{ "write.given": row, "add.options": row, "score.options": row, "count.options": { key: id, at: 1 } },
    ...{ "setScore.options": { key: id, at: 1 }, "removeScore.options": { key: id, at: 1 } },
    ...{ "setCounter.options": { key: id, at: 1 }, "deleteCounter.options": { key: id, at: 1 } },
    ...{ names: [id], value: 1, prefix: "p", family: "f.*", "mergeMember.options": { into: id } },
    reads: [{ board: "b", member: id, members: [id], group_of: id }],
  };
}

/** Yield each method's name, and a function that calls it with an ID. */
function* methods(target) {
  for (let type = Object.getPrototypeOf(target); type !== Object.prototype; type = Object.getPrototypeOf(type))
    for (const [method, { value }] of Object.entries(Object.getOwnPropertyDescriptors(type))) {
      if (!value || SKIPPED.includes(method)) continue;
      const list = String(value).match(/\((.*?)\)/s)[1].replace(/\{.*?\}/gs, "options");
      const names = list.split(",").map((text) => text.split("=")[0].trim()).filter(Boolean);
      const argument = (id, name) => {
        assert.ok(name in samples(id), `add a sample for ${method}.${name}`);
        return samples(id)[`${method}.${name}`] ?? samples(id)[name];
      };
      yield [method, async (id) => {
        const result = target[method](...names.map((name) => argument(id, name)));
        return result?.next ? result.next() : result;
      }, names];
    }
}

test("close waits for every method except streams", async () => {
  async function closeDuring(name) {
    let hasResponded = false;
    const fetch = async () => {
      await new Promise((resolve) => setTimeout(resolve, 500));
      hasResponded = true;
      return Response.json({ code: "forbidden", definite: true }, { status: 403 });
    };
    const game = new Client(url, { fetch, merge: true, timeoutMs: 60_000 });
    const [, call] = [...methods(game)].find(([method]) => method === name);
    const rejected = assert.rejects(call("ann"), { code: "forbidden" }, name);
    await game.close();
    assert.ok(hasResponded, name);
    await rejected;
  }
  const names = Array.from(methods(new Client(url)), ([name]) => name);
  await Promise.all(names.filter((name) => name !== "live").map(closeDuring));
});

test("every method sends an ID as its text", async () => {
  const requests = [];
  const fetch = async (where, { body }) => {
    requests.push(`${where} ${body}`.replace(/[0-9a-f]{32}/, "random"));
    return Response.json({ code: "forbidden", definite: true }, { status: 403 });
  };
  for (const [method, call, names] of methods(new Client(url, { fetch }))) {
    for (const id of [0, 42, 2n ** 64n]) {
      for (const form of [id, String(id)]) await assert.rejects(call(form), { code: "forbidden" }, method);
      assert.equal(requests.at(-1), requests.at(-2), method);
    }
    if (names.some((name) => /^(members?|counter|names?|rows|reads)$/.test(name)))
      for (const id of [NaN, 1.5, 2 ** 53, true, {}]) await assert.rejects(call(id), malformed, method);
  }
});

test("every tally method merges an ID with its text", async () => {
  const { tally } = new Client(url);
  for (const [method, call] of methods(tally)) {
    for (const id of [42, 42n, "42", { toJSON: () => "42" }]) await call(id);
    for (const id of [null, undefined, NaN]) await assert.rejects(call(id), malformed, method);
    assert.deepEqual(tally.take().map((entry) => entry.member), ["42"]);
  }
});

test("an invalid argument fails only its call", async () => {
  const game = new Client(url, { timeoutMs: 60_000 });
  game.tally.count(77n, 2);
  for (const amount of [NaN, Infinity, 2 ** 53])
    assert.throws(() => game.tally.add("counters", 77, amount), /amount: /);
  assert.throws(() => game.tally.count(77, 0.5), /amount: expected an integer/);
  assert.throws(() => game.tally.count(77, null), TypeError);
  assert.throws(() => game.tally.like("counters", 77, undefined), /actor: /);
  const valid = { board: "counters", member: 77n, add: 1 };
  for (const change of [{ member: undefined }, { board: null }, { add: NaN }, { score: { a: NaN } }, { at: NaN }])
    await assert.rejects(game.sendLater(valid, { ...valid, ...change }), malformed);
  await game.sendLater(valid);
  await game.flush();
  assert.equal(await game.counter(77), 3);
  await game.close();
});

test("an outbox that begins with an entry without a member recovers", async () => {
  const [file, at, refused] = [`${folder}/outbox`, Date.now(), []];
  await writeFile( // as version 0.5.0 left it after a restart
    file,
    `[[1,{"board":"counters","add":1,"at":${at},"key":"guest"}]]\n` +
      `\n[[2,{"board":"counters","member":"node","add":5,"at":${at},"key":"valid"}]]\n`,
  );
  const outbox = new FileOutbox(file);
  assert.equal(await outbox.size(), 2);
  const game = new Client(url, { outbox, onRefused: (entry) => void refused.push(entry.key) });
  await game.flush();
  assert.deepEqual([refused, await game.counter("node")], [["guest"], 5]);
  await game.close();
});

test("a kept tally rejects increments after close", async () => {
  const game = new Client(url);
  const { tally } = game;
  await game.close();
  assert.throws(() => tally.count("late"), /closed/);
});
