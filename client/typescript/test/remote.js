// Run by tests/integration/fixtures/either_client.py, which sends one call per line.
import { createInterface } from "node:readline";
import { Client, TallyringError } from "tallyring-client";
import { withCaFile } from "tallyring-client/tls";

const [caFile, ...urls] = process.argv.slice(2);
const game = new Client(urls, caFile ? { fetch: withCaFile(caFile) } : {});
const stream = game.live("b", { limit: 100 });
const scores = (page) => Object.fromEntries(page.entries.map((row) => [row.member, row.score]));
const methods = {
  add: async (member, amount, key, at) => (await game.add("b", member, amount, { key, at })).region,
  top: async () => scores(await game.top("b", { limit: 100 })),
  rank: async (member) => (await game.rank("b", member)).score,
  batch: async (...members) => {
    const results = await game.read(members.map((member) => ({ board: "b", member })));
    return results.map((result) => result.code ?? result.score);
  },
  approve: async () => (await game.approve("b", "previous:week", "0".repeat(64))).version,
  next_page: async () => scores((await stream.next()).value),
};

createInterface(process.stdin)
  .on("close", () => process.exit())
  .on("line", async (line) => {
    const [id, method, values] = JSON.parse(line);
    const result = await methods[method](...values).catch((error) => {
      if (!(error instanceof TallyringError)) throw error;
      return error.code ?? "unreachable";
    });
    console.log(JSON.stringify([id, result]));
  });
