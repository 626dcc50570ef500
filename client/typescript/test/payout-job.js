// The TypeScript twin of `python_job` in tests/property/test_payouts.py. It reads one run per line
// of standard input, and prints the store and the payments that the run leaves.
import { createInterface } from "node:readline";
import { TallyringError } from "tallyring-client";
import { consume } from "../dist/consumer.js";

class Stopped extends Error {}

async function run({ feed, store, payments, steps }) {
  const step = () => {
    if (steps-- === 0) throw new Stopped();
  };
  const region = {
    async finals(cursor) {
      step();
      const start = feed.findIndex((item) => item.cursor === cursor) + 1;
      const items = feed.slice(start, start + 2);
      return { finals: items.map((item) => item.final), next: items.at(-1)?.cursor ?? cursor };
    },
    async *finalPages(final) {
      for (const entries of feed.find((item) => item.final.id === final.id).pages) {
        step();
        yield { entries };
      }
    },
  };
  const stoppable = {
    get: (key) => (step(), store[key]),
    set: (key, value) => (step(), (store[key] = value)),
  };
  try {
    for await (const { key, final, member, row, previous } of consume(region, stoppable, "job")) {
      step();
      const payment = [final.window, member, (row?.score ?? 0) - (previous?.score ?? 0)];
      (payments[key] ??= []).push(payment);
    }
  } catch (error) {
    if (!(error instanceof Stopped || error instanceof TallyringError)) throw error;
    return { store, payments, outcome: error instanceof Stopped ? "stopped" : "error" };
  }
  return { store, payments, outcome: "finished" };
}

for await (const line of createInterface({ input: process.stdin })) {
  console.log(JSON.stringify(await run(JSON.parse(line))));
}
