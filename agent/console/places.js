// One member's ranks in the current windows of all boards and in their groups, and the table of ranks.
import { get, pathOf, readAll } from "./api.js";
import { html } from "./html.js";
import { Table, Time } from "./parts.js";
import { Band, ClampedNote, Excluded, GroupPlace, Rank, Score, Uncertain } from "./table.js";
import { boardLink, familyPrefix, groupingsIn, windowWords } from "./words.js";

const WINDOWS_MAX = 1_000; // looked at, over all boards
const FAMILY_PAGES_MAX = 3; // per window of a family; each has up to 100 boards

// Whether a failed read leaves it open if the member is ranked.
export const isUnknown = ({ status }) => status >= 500 || status === 429;

// Returns the `ranks` in current windows, and the `problem` if any of them is unknown. The reads
// include the write at position `after`.
export async function loadPlaces(member, boards, after) {
  const windows = boards.flatMap(({ board, windows: current }) =>
    current.map(({ name, window }) => ({ board, window: window ?? name })));
  const checked = windows.slice(0, WINDOWS_MAX);
  const failed = [];
  const read = async (reads) => {
    const results = await readAll(reads.map((fields) => ({ ...fields, member, exact: true })), after);
    failed.push(...results.filter(isUnknown));
    return results.filter((result) => result.rank);
  };
  const ranks = await read(checked);
  const definitions = new Map(boards.map(({ board, definition }) => [board, definition]));
  const inGroups = await read(ranks.flatMap(({ board, window }) =>
    groupingsIn(definitions.get(board), window).map(({ name }) => ({ board, window, group: name }))));
  for (const rank of ranks) {
    rank.places = inGroups.filter(({ board, window }) => board === rank.board && window === rank.window);
  }
  return { ranks, problem: failed[0]?.problem, isTruncated: windows.length > checked.length };
}

// Like `loadPlaces`, for the boards of one window of a family. `findBoard` is from `boardFinder`.
async function loadFamilyWindow(member, family, window, findBoard, after) {
  const query = new URLSearchParams({ prefix: familyPrefix(family), window, exact: true, ...(after && { after }) });
  const ranks = [];
  for (let count = 0; count < FAMILY_PAGES_MAX; count += 1) {
    const page = await get(`${pathOf("ranks", member)}?${query}`);
    // The prefix also matches ordinary boards and narrower families.
    const rows = page.boards.filter((row) => row.entry && findBoard(row.board).family === family);
    ranks.push(...rows.map((row) => ({ ...row.entry, places: [] })));
    if (!page.next) return { ranks };
    query.set("cursor", page.next);
  }
  return { ranks, isTruncated: true };
}

// Like `loadPlaces`, with the ranks on the boards of `families` added.
export async function loadAllPlaces(member, boards, families, findBoard, after) {
  const failed = (problem) => ({ ranks: [], problem });
  const parts = await Promise.all([
    loadPlaces(member, boards, after),
    ...families.flatMap(({ board, windows }) => windows.filter((its) => its.window)
      .map((its) => loadFamilyWindow(member, board, its.name, findBoard, after).catch(failed))),
  ]);
  return {
    ranks: parts.flatMap((part) => part.ranks).sort((one, two) => (one.board > two.board) - (one.board < two.board)),
    problem: parts.find((part) => part.problem)?.problem,
    isTruncated: parts.some((part) => part.isTruncated),
  };
}

export function Places({ member, rows }) {
  const window = (row) => html`
    <a href=${boardLink(row.board, { window: row.window, member })}>${windowWords(row.window)}</a>
    <${Excluded} row=${row} />`;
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
      keyOf=${(row) => `${row.board} ${row.window}`} />
    <${ClampedNote} rows=${rows} />`;
}
