// The Worker of test_serverless.py. A request's path names a scenario, and its query a counter.
import { env } from "cloudflare:workers";
import { Client } from "tallyring-client";
import { MemoryOutbox } from "./outbox/outbox.js";

const game = new Client(env.REGIONS);
const outbox = Object.assign(new MemoryOutbox(), { claimSending: async () => true });
const gameWithOutbox = new Client(env.REGIONS, { outbox });

const scenarios = {
  tally: (counter) => game.tally.count(counter),
  flush: () => game.flush(),
  "flush-briefly": () => game.flush(50),
  "send-later": (counter) => game.sendLater({ board: "counters", member: counter, add: 1 }),
  "tally-in-own-client": (counter) => new Client(env.REGIONS).tally.count(counter),
  "count-with-outbox": async (counter) => (await gameWithOutbox.count(counter)).queued,
  "flush-outbox": () => gameWithOutbox.flush(),

  async "count-and-read"(counter) {
    return game.counter(counter, { after: await game.count(counter) });
  },

  trend(member, ctx) {
    game.tally.add("trending", member);
    ctx.waitUntil(game.flush());
  },

  /** End the request while its flush waits for the agent's response. */
  async "abandon-flush"(counter) {
    game.tally.count(counter);
    void game.flush();
    await fetch(`${env.REGIONS}/until-withheld`);
  },

  /** Outlive the tally's timer, as a Durable Object or a WebSocket's request does. */
  async "tally-and-stay"(counter) {
    game.tally.count(counter);
    while (!(await game.counter(counter))) await scheduler.wait(100);
  },
};

export default {
  async fetch(request, _env, ctx) {
    const url = new URL(request.url);
    try {
      const result = await scenarios[url.pathname.slice(1)](url.searchParams.get("name"), ctx);
      return Response.json({ result });
    } catch (error) {
      return Response.json({ error: error.constructor.name });
    }
  },
};
