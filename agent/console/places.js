// One member's ranks on all boards, as a table: open windows, their groups, and the latest rewards.
import { readAll } from "./api.js";
import { html } from "./html.js";
import { Table, Time } from "./parts.js";
import { Band, ClampedNote, GroupPlace, Rank, Score, Uncertain } from "./table.js";
import { boardLink, windowWords } from "./words.js";

const WINDOWS_MAX = 1_000; // looked at, over all boards

// Returns the `ranks` in current windows, the `finals` of the preceding ones on boards with bands,
// and the `problem` if any of them is unknown. The reads include the write at position `after`.
export async function loadPlaces(member, boards, after) {
  const windows = boards.flatMap(({ board, definition, windows: current }) =>
    current.map(({ name, window }, index) =>
      ({ board, definition, name, window: window ?? name, certify: definition.windows[index].certify })));
  const checked = windows.slice(0, WINDOWS_MAX);
  const failed = [];
  const read = async (reads) => {
    const results = await readAll(reads.map((fields) => ({ ...fields, member })), after);
    failed.push(...results.filter(({ status }) => status >= 500 || status === 429));
    return results.filter((result) => result.rank);
  };
  const ranks = await read(checked.map(({ board, window }) => ({ board, window })));
  const groupings = new Map(boards.map(({ board, definition }) => [board, definition.groups ?? []]));
  const inGroups = await read(ranks.flatMap(({ board, window }) =>
    groupings.get(board).map(({ name }) => ({ board, window, group: name }))));
  for (const rank of ranks) {
    rank.places = inGroups.filter(({ board, window }) => board === rank.board && window === rank.window);
  }
  const hasBands = ({ bands, groups }) => bands || groups?.some((grouping) => grouping.bands);
  const finals = await read(checked
    .filter(({ certify, definition }) => certify && hasBands(definition))
    .map(({ board, name }) => ({ board, window: `previous:${name}`, final: true })));
  return {
    ranks,
    finals: finals.map((final) => ({ ...final, places: Object.values(final.groups ?? {}), isFinal: true })),
    problem: failed[0]?.problem,
    isTruncated: windows.length > checked.length,
  };
}

export function Places({ member, ranks, finals }) {
  const rows = [...ranks, ...finals].sort((one, two) => one.board.localeCompare(two.board));
  const window = (row) => html`
    <a href=${boardLink(row.board, { window: row.window, member })}>${windowWords(row.window)}</a>
    ${row.isFinal && html` <span class="tag muted">final</span>`}`;
  const groups = ({ board, window: id, places }) => places.map((place) => html`
    <div key=${place.group}><span class="muted">${place.group.split(":")[0]}</span>${" "}
      <${GroupPlace} place=${place} href=${boardLink(board, { window: id, group: place.group })} /></div>`);
  const columns = [
    ["board", (row) => row.board, "name"],
    ["window", window],
    ["rank", (row) => html`<${Rank} place=${row} /><${Uncertain} row=${row} /> <${Band} name=${row.band} />`],
    ["score", (row) => html`<${Score} row=${row} />`, "number"],
    rows.some((row) => row.places.length) && ["groups", groups, "block"],
    ["reached", (row) => html`<${Time} at=${row.reached_at} />`, "optional"],
  ];
  return html`
    <${Table} columns=${columns} rows=${rows} stacks
      keyOf=${(row) => `${row.board} ${row.window} ${row.isFinal}`} />
    <${ClampedNote} rows=${rows} />`;
}
