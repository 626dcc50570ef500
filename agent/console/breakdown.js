// How a member's score came about in each window of a board, and who is just ahead.
import { get, getExact, pathOf, usePolled } from "./api.js";
import { html, useEffect } from "./html.js";
import { ProblemBox, Table } from "./parts.js";
import { Score } from "./table.js";
import { COUNTERS, number, plural, scoreText, windowWords } from "./words.js";

const EVERY_MS = 10_000;
const TIE_WINNER = { first: "reached earlier", last: "reached later", member: "ahead by name" };
const CORRECTIONS = {
  set: "An operator set the score",
  removed: "The score was removed",
  imported: "A score was imported",
};

async function loadWindow(board, window, member) {
  const query = new URLSearchParams({ window });
  try {
    const explained = await getExact(`${pathOf("explain", board, member)}?${query}`);
    const path = `${pathOf("boards", board, "entries", member)}?neighbors=1&exact=true&${query}`;
    return { window, explained, ranked: explained.ranked && board !== COUNTERS ? await get(path) : null };
  } catch (problem) {
    if (problem.code === "unreachable") throw problem;
    return { window, problem };
  }
}

// `ranks` changes whenever the member's ranks were read again, perhaps after a correction.
export function Breakdown({ board: { board, definition, windows }, member, ranks }) {
  const load = () => Promise.all(windows.map((its) => loadWindow(board, its.window ?? its.name, member)));
  const { data: rows, problem, reload } = usePolled(load, EVERY_MS);
  useEffect(() => {
    reload();
  }, [ranks]);
  const notes = (row) => (row.problem ? row.problem.message : notesOf(row.explained).join(" "));
  const columns = rows && [
    ["window", (row) => windowWords(row.window), "name"],
    [`${board === COUNTERS ? "value" : "score"} by region`, ({ explained }) => (explained && byRegion(explained)) || "–", "detail"],
    board !== COUNTERS && ["just ahead", ({ ranked }) => (ranked && ahead(ranked, definition)) || "–", "detail"],
    rows.some(notes) && ["notes", notes, "detail"],
  ];
  return html`
    <${ProblemBox} problem=${problem} />
    ${rows && html`<${Table} columns=${columns} rows=${rows} keyOf=${(row) => row.window} stacks />`}`;
}

function ahead({ rank, score, clamped, neighbors }, { order, ties }) {
  const other = neighbors.findLast((each) => each.rank < rank);
  if (!other) {
    const next = neighbors.find((each) => each.rank > rank);
    return next && html`nobody; <bdi>${next.member}</bdi> follows with <${Score} row=${next} />`;
  }
  let gap = "";
  if (!clamped && !other.clamped) {
    if (scoreText(other.score) === scoreText(score)) gap = TIE_WINNER[ties];
    else if (typeof score === "number") gap = `${number(Math.abs(other.score - score))} ${order === "low" ? "less" : "more"}`;
  }
  return html`<bdi>${other.member}</bdi> with <${Score} row=${other} />${gap && ` (${gap})`}`;
}

const byRegion = ({ by_region: shares }) =>
  shares.map(({ region, amount }) => `${region ?? "other"} ${scoreText(amount)}`).join(", ");

function notesOf({ why, parts, sums, keys, redis }) {
  const notes = why ? [`Not ranked: ${why}.`] : [];
  for (const { kind, reason } of parts) {
    if (CORRECTIONS[kind]) notes.push(`${CORRECTIONS[kind]}${reason ? `: “${reason}”` : ""}.`);
  }
  if (sums["taken away"] < 0) notes.push(`Subtracted: ${number(-sums["taken away"])}.`);
  const twice = keys.filter((key) => key.taken_out).length;
  if (twice) notes.push(`${plural(twice, "result")} reached two regions and counted once.`);
  if (redis.problem) notes.push(`Ranks are unavailable: ${redis.problem}.`);
  else if (redis.settling) notes.push("A rank update is pending.");
  else if (!redis.agrees) notes.push("Redis has a different score; the agent will repair it.");
  return notes;
}
