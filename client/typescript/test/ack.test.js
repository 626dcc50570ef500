// Run by tests/integration/clients/test_client_ack.py, which passes the URLs of an agent with a second
// region, an agent without one, and a closed port.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Client } from "tallyring-client";
import { MemoryOutbox } from "../dist/outbox/outbox.js";

const [connected, alone, closed] = process.argv.slice(2);
const replicated = { ack: "replicated" };
const patient = { timeoutMs: 60_000 };

test("an unconfirmed write throws and counts once", async () => {
  const brief = new Client([alone, closed], { outbox: new MemoryOutbox(), timeoutMs: 3_000 });
  const error = await brief.count("node", 2, replicated).catch((thrown) => thrown);
  await brief.close();
  assert.equal(error.code, "not_replicated");
  const game = new Client(alone, patient);
  assert.equal((await game.write(error.entry)).duplicate, true);
  assert.equal(await game.counter("node"), 2);
});

test("an unconfirmed write fails over only if it has a key", async () => {
  const game = new Client([alone, connected], patient);
  assert.equal((await game.count("failover", 1, replicated)).region, connected);
  await assert.rejects(game.add("hot", "node", 1, replicated), { code: "not_replicated" });
});

test("a replicated unlike does not overtake the outbox", async (t) => {
  const game = new Client(closed, { outbox: new MemoryOutbox(), timeoutMs: 100, onRefused() {} });
  t.after(() => game.close());
  await game.sendLater({ board: "clips", member: "c", actor: "ann" });
  await assert.rejects(game.unlike("clips", "c", "ann", replicated), /flush/);
});
