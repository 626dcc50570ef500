// The same concurrent calls have the same outcomes with and without merging. Run by
// test_typescript_merging.py, which passes an agent's URL and a seed.
// The token "admin" may do anything, and "game" may use only the boards whose names start with "open-".
import assert from "node:assert/strict";
import { Client, TallyringError } from "tallyring-client";

const [agent, seed] = process.argv.slice(2);
const [HOME, OTHER] = ["http://home", "http://other"]; // both lead to the agent
const CALLS_PER_ROUND = 40;
const AT = Date.now();
const DEFINITIONS = {
  sum: { rule: "sum" },
  best: { rule: "best" },
  limited: { rule: "sum", rate: { per_member: 1, per_s: 3_600 } },
  trend: { rule: "trend", members: "players", half_life: "1d" },
};
const RANKED = "open-ranked"; // the rounds do not change it
const admin = new Client(agent, { token: "admin", timeoutMs: 60_000, afterMs: 30_000, merge: false });

let state = Number(seed);
function random(limit) {
  state = (Math.imul(state, 1_664_525) + 1_013_904_223) >>> 0;
  return Math.floor((state / 2 ** 32) * limit);
}
const pick = (choices) => choices[random(choices.length)];

const isBatch = ({ path }) => path === "/v1/entries" || path === "/v1/ranks";
const problem = (status, code) =>
  new Response(JSON.stringify({ code, detail: code, status, definite: true }), {
    status,
    headers: { "Retry-After": "600" },
  });

/** Each returns a response instead of the agent's, or nothing. They treat every call alike. */
const FAULTS = {
  none: () => {},
  homeDown: ({ origin }) => origin === HOME && new Response("", { status: 502 }),
  homeBusy: ({ origin }) => origin === HOME && problem(503, "busy"),
  allBusy: () => problem(503, "busy"),
  proxyLimit: () => new Response("slow down", { status: 429, headers: { "Retry-After": "600" } }),
  batchTooLarge: (request) => isBatch(request) && new Response("too large", { status: 413 }),
  batchCrashes: (request) => isBatch(request) && problem(500, "internal"),
  /** Lose the first response about each entry, after the agent has handled it. */
  lostResponses: async (request, seenKeys) => {
    const keys = request.entries.map(({ key }) => key);
    if (keys.every((key) => seenKeys.has(key))) return;
    const response = await request.forward();
    if (isBatch(request) && !response.ok) return response;
    await response.text();
    for (const key of keys) seenKeys.add(key);
    return new Response("", { status: 504 });
  },
};

/** Plan a call. It takes a client, and a function that names the boards of its run. */
function planCall(fault, id, hasSpoilers) {
  const member = `${pick(["m", "é", "玩家"])}${id}`;
  const [amount, options] = [1 + random(100), { key: `key-${id}`, at: AT }];
  const [ranked, around] = [`r${random(30)}`, random(4)];
  const ordinary = [
    (game, board) => game.add(board("sum"), member, amount, options),
    (game, board) => game.score(board("best"), member, amount, { ...options, data: { amount } }),
    (game) => game.rank(RANKED, ranked),
    (game) => game.rank(RANKED, ranked, { around, profiles: true, exact: true }),
    (game) => game.top(RANKED, { limit: 1 + (around % 2) }),
  ];
  const unusual = [
    (game, board) => game.add(board("limited"), "ann", 1, options),
    (game, board) => game.score(board("sum"), member, amount, options),
    (game, board) => game.add(board("missing"), member, amount, options),
    (game) => game.rank(RANKED, "nobody", { around }),
    (game) => game.rank(RANKED, ranked, { window: "week" }),
    (game) => game.rank("open-missing", ranked),
    (game) => game.rank("secret", ranked),
    (game) => game.top("open-missing"),
  ];
  // That fault tells entries apart by their keys.
  const withoutOwnKey = [
    (game, board) => game.add(board("sum"), "ann", 1, { ...options, key: "first" }), // a duplicate
    (game, board) => game.add(board("sum"), "ann", 2, { ...options, key: "first" }), // a reused key
    (game, board) => game.add(board("trend"), member, amount, options),
  ];
  if (fault !== "lostResponses") unusual.push(...withoutOwnKey);
  // These make the agent reject a whole batch.
  const spoilers = [
    (game, board) => game.add(board("sum"), member, amount, { ...options, misspelled: 1 }),
    (game, board) => game.add(board("sum"), member.repeat(200), amount, options),
    (game) => game.add("secret", member, amount, options),
    (game) => game.rank(RANKED, ranked.repeat(200)),
  ];
  return pick(pick([ordinary, ordinary, unusual, hasSpoilers ? spoilers : ordinary]));
}

/** What a caller can see, without the values that differ between any two runs. */
async function outcomeOf(call, run, fault) {
  const outcome = await call.catch((error) => {
    if (!(error instanceof TallyringError)) throw error;
    return { ...error, type: error.constructor.name, message: error.message };
  });
  const text = JSON.stringify(outcome, (name, value) => {
    if (["as_of", "max_lag_ms", "counted_at"].includes(name)) return "varies";
    // A call that leaves after others have failed skips the home, whether it waited in a batch or a queue.
    if (name === "definite" && fault === "homeDown") return "varies";
    if (name === "position") return value.replace(/\w+-\w+-\w+/g, "commit"); // keeps the shards
    if (name === "retryAfterMs" && value > 1_000) return "long";
    return typeof value === "string" && /rate_limited|limit of/.test(value) ? value.replace(/[\d.]+/g, "N") : value;
  });
  return JSON.parse(text.replaceAll(`open-${run}-`, "open-"));
}

/** Make all calls at once. Returns their outcomes, and the requests that the client sent. */
async function play({ fault, calls }, merge) {
  const run = merge ? "merged" : "single";
  const [requests, seenKeys] = [[], new Set()];
  let isWarm = false;
  let noteBatch;
  const firstBatch = new Promise((resolve) => (noteBatch = resolve));
  async function throughFault(url, init) {
    const { origin, pathname: path, search } = new URL(url);
    if (!isWarm) return fetch(agent + path + search, init);
    const body = JSON.parse(init.body ?? "{}");
    const entries = body.entries ?? (body.key ? [body] : []);
    const request = { origin, path, entries, forward: () => fetch(agent + path + search, init) };
    requests.push(request);
    if (isBatch(request)) noteBatch();
    if (merge) await firstBatch; // otherwise the client could avoid the fault before any batch meets it
    const replacement = await FAULTS[fault](request, seenKeys);
    const response = replacement || (await request.forward());
    Object.assign(request, { isFaulted: Boolean(replacement), status: response.status });
    return response;
  }
  const regions = fault === "lostResponses" ? [HOME] : [HOME, OTHER];
  const settings = { token: "game", timeoutMs: 60_000, retryRateLimited: false, fetch: throughFault, merge };
  const game = new Client(regions, settings);
  const board = (name) => `open-${run}-${name}`;
  // The client learns the number of shards from a write.
  await game.add(board("sum"), "ann", 1, { key: "first", at: AT });
  isWarm = true;
  const outcomes = await Promise.all(calls.map((call) => outcomeOf(call(game, board), run, fault)));
  return { outcomes, requests };
}

async function createBoards() {
  await admin.top("counters"); // waits until the agent has started
  for (const name of [RANKED, "secret"]) await admin.define(name, { rule: "best" });
  for (const run of ["merged", "single"]) {
    for (const [name, definition] of Object.entries(DEFINITIONS)) await admin.define(`open-${run}-${name}`, definition);
    await admin.add(`open-${run}-sum`, "ann", 1, { key: "first", at: AT });
    await admin.add(`open-${run}-limited`, "ann");
  }
  const entries = Array.from({ length: 30 }, (_, score) => ({ board: RANKED, member: `r${score}`, score }));
  await admin.top(RANKED, { after: await admin.write(entries) });
}

async function totals(run) {
  const board = `open-${run}-sum`;
  const everyShard = Array.from({ length: 16 }, (_, member) => ({ board, member, add: 1 }));
  const { entries } = await admin.top(board, { limit: 1_000, after: await admin.write(everyShard) });
  return Object.fromEntries(entries.map(({ member, score }) => [member, score]));
}

await createBoards();
const seen = new Set();
for (const fault of Object.keys(FAULTS)) {
  let faultedBatches = 0;
  for (const hasSpoilers of [false, true]) {
    const round = `${fault}-${hasSpoilers}`;
    const calls = Array.from({ length: CALLS_PER_ROUND }, (_, n) => planCall(fault, `${round}-${n}`, hasSpoilers));
    const [single, merged] = await Promise.all([false, true].map((merge) => play({ fault, calls }, merge)));
    for (const [index, call] of calls.entries()) {
      const [actual, expected] = [merged.outcomes[index], single.outcomes[index]];
      assert.deepEqual({ round, call: `${call}`, ...actual }, { round, call: `${call}`, ...expected });
      seen.add(expected.code ?? (expected.duplicate && "duplicate"));
    }
    assert.ok(!single.requests.some(isBatch));
    for (const batch of merged.requests.filter(isBatch)) {
      seen.add(`${batch.path} ${batch.status}`);
      faultedBatches += batch.isFaulted;
    }
  }
  assert.equal(faultedBatches > 0, fault !== "none", `${fault} must affect a batch`);
}
assert.deepEqual(await totals("merged"), await totals("single"));
const required = [
  ...["/v1/entries 200", "/v1/ranks 200", "/v1/entries 400"],
  ...["duplicate", "rate_limited", "forbidden", "malformed", "not_ranked", "unknown_board", "busy"],
];
assert.deepEqual(required.filter((each) => !seen.has(each)), [], `seen: ${[...seen]}`);
