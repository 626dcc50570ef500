// Downloads a ranking as CSV, in a format that `tallyring board import` reads.
import { get, pathOf, readAll, useChange } from "./api.js";
import { html } from "./html.js";
import { nextQuery } from "./paging.js";
import { ProblemBox } from "./parts.js";
import { rowKey } from "./table.js";
import { groupValue, groupingsIn } from "./words.js";

const DOWNLOAD_PAGE = 1_000;
// Must match cluster/tables/text.py, which removes the apostrophe on import.
const NEEDS_APOSTROPHE = [
  /^[=+\-@\uff1d\uff0b\uff0d\uff20]/,
  /^[\p{White_Space}\x1c-\x1f]|[\p{White_Space}\x1c-\x1f]$/u,
  /^\d(([.,]\d+)?[eE]\+|[.,]\d+[eE])\d{2,3}$/,
  /^#(NAME\?|N\/A|(REF|VALUE|DIV\/0|NUM|ERROR)!)$/,
];
const INNER_FORMULA = /(?<=[;|\t\r\n])(?=['" ]*[=+\-@\uff1d\uff0b\uff0d\uff20])/g;
const SEPARATOR = /[,;|"\p{White_Space}]/u;

export const fileName = ({ board, window, version, group }, type) =>
  `${[board, window, version && `v${version}`, group].filter(Boolean).join("-").replaceAll(":", "-")}.${type}`;

export function save(blob, file) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(blob);
  link.download = file;
  link.click();
  URL.revokeObjectURL(link.href);
}

function textCell(name) {
  if (name == null) return "";
  const bare = name.replace(/^'+/, "");
  const guarded = name.replace(INNER_FORMULA, "'");
  const marked = guarded !== name || NEEDS_APOSTROPHE.some((pattern) => pattern.test(bare));
  return marked ? `'${guarded}` : name;
}

function dataCell(data) {
  if (data == null) return "";
  return JSON.stringify(data).replaceAll(";", "\\u003b").replaceAll("|", "\\u007c");
}

function csvLine(cells) {
  const quoted = (cell) => `"${String(cell ?? "").replaceAll('"', '""')}"`;
  return `${(SEPARATOR.test(cells.join("")) ? cells.map(quoted) : cells).join(",")}\r\n`;
}

// Adds `groups` to live rows, as certified rows have it.
async function addGroups({ board, window, definition }, rows) {
  for (const { name } of groupingsIn(definition, window)) {
    const places = await readAll(rows.map(({ member }) => ({ board, window, member, group: name })));
    for (const [index, place] of places.entries()) {
      if (place.problem && place.code !== "not_ranked") throw place.problem;
      const { group, rank, band, move } = place;
      if (group) rows[index].groups = { ...rows[index].groups, [name]: { group, rank, band, move } };
    }
  }
}

// The rows of members that overtook the cursor, which only the list by name has.
async function skippedRows(view, rows, profiles) {
  const [{ board, window }, skipped] = [view, []];
  for (let cursor = ""; cursor !== null; ) {
    const query = new URLSearchParams({ window, limit: DOWNLOAD_PAGE, ...(cursor && { cursor }) });
    const page = await get(`${pathOf("boards", board, "scores")}?${query}`);
    const missing = page.scores.filter(({ member }) => !rows.has(member));
    for (const row of await readAll(missing.map(({ member }) => ({ board, window, member, profiles })))) {
      if (!row.problem) skipped.push(row);
      else if (row.code !== "not_ranked") throw row.problem;
    }
    cursor = page.next;
  }
  await addGroups(view, skipped);
  return skipped;
}

async function loadRows(url, view) {
  const rows = new Map(); // a member whose score falls meanwhile is returned again
  let maySkip = false;
  for (let query = "offset=0"; query; ) {
    const page = await get(`${url}&limit=${DOWNLOAD_PAGE}&${query}`);
    const added = page.entries.filter((row) => !rows.has(rowKey(row)));
    const { group } = page;
    if (group) for (const row of added) row.groups = { [group.split(":")[0]]: { group, move: row.move } };
    else if (!page.certificate) await addGroups(view, added);
    for (const row of added) rows.set(rowKey(row), row);
    query = nextQuery(page);
    maySkip ||= Boolean(query) && !group && !page.certificate;
  }
  if (!maySkip) return [...rows.values()];
  const skipped = await skippedRows(view, rows, url.includes("profiles=true"));
  return [...skipped, ...rows.values()].sort((one, two) => one.rank - two.rank);
}

// The first column holds what an entry would send, which for a division is its tier.
function groupColumns(name, { groups = [] }) {
  const hasDivisions = groups.some((grouping) => grouping.name === name && grouping.size);
  const place = ({ groups: places = {} }) => (Object.hasOwn(places, name) ? places[name] : {});
  const value = (row) => place(row).group && groupValue(place(row).group);
  return [
    [name, (row) => textCell(hasDivisions ? value(row)?.replace(/\/[^/]*$/, "") : value(row))],
    [`${name}.division`, (row) => hasDivisions && textCell(value(row))],
    [`${name}.rank`, (row) => place(row).rank],
    [`${name}.band`, (row) => textCell(place(row).band)],
    [`${name}.move`, (row) => place(row).move],
  ];
}

// Each column as [header, function of a row]. Optional ones are omitted if they would be empty.
function columnsOf(rows, definition) {
  const scores = definition.columns?.map(({ name }) => [name, (row) => row.score[name]]);
  const groupings = [...new Set(rows.flatMap((row) => Object.keys(row.groups ?? {})))].sort();
  const optional = [
    ["name", (row) => textCell(row.profile?.name)],
    ["data", (row) => dataCell(row.data)],
    ["band", (row) => textCell(row.band)],
    ...groupings.flatMap((name) => groupColumns(name, definition)),
    ["erased", (row) => row.member === null || undefined],
    ["banned", (row) => row.banned],
    ["clamped", (row) => row.clamped],
    ["rank_uncertain", (row) => row.rank_uncertain],
  ];
  const columns = new Map([
    ["rank", (row) => row.rank],
    ["member", (row) => textCell(row.member)],
    ...(scores ?? [["score", (row) => row.score]]),
    ["reached_at", (row) => row.reached_at],
  ]);
  for (let [header, cell] of optional.filter(([, each]) => rows.some(each))) {
    while (columns.has(header)) header += "_"; // a score column or a grouping may have any name
    columns.set(header, cell);
  }
  return [...columns];
}

// `url` is that of a page, and already has a query.
export function CsvDownload({ url, view }) {
  const download = useChange(async () => {
    const rows = await loadRows(url, view);
    const columns = columnsOf(rows, view.definition);
    const lines = rows.map((row) => csvLine(columns.map(([, cell]) => cell(row))));
    const headers = csvLine(columns.map(([header]) => header));
    save(new Blob(["\ufeff", headers, ...lines], { type: "text/csv" }), fileName(view, "csv"));
  });
  return html`
    <button class="quiet" aria-busy=${download.busy} onClick=${() => download.run()}>
      Download CSV</button>
    <${ProblemBox} problem=${download.problem} />`;
}
