// Paging through a window's ranks or final standings, and downloading them.
import { call, useChange } from "./api.js";
import { html } from "./html.js";
import { ProblemBox } from "./parts.js";
import { number } from "./words.js";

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

// The query of the following page, or null. Ranks have a cursor; final standings only an offset.
function nextQuery({ next, offset, entries, total }) {
  if (next) return `cursor=${encodeURIComponent(next)}`;
  const end = offset + entries.length;
  return entries.length && end < total ? `offset=${end}` : null;
}

// `trail` holds the queries of the pages visited after the first.
export function Pager({ page, trail, setTrail }) {
  const next = page && nextQuery(page);
  if (!next && !trail.length) return null;
  return html`<p class="pager">
    <button class="quiet" disabled=${!trail.length} onClick=${() => setTrail(trail.slice(0, -1))}>
      Previous</button>
    ${page?.entries.length > 0 && html`<span>
      ${number(page.offset + 1)}–${number(page.offset + page.entries.length)}</span>`}
    <button class="quiet" disabled=${!next} onClick=${() => setTrail([...trail, next])}>
      Next</button>
  </p>`;
}

export function save(blob, file) {
  const link = document.createElement("a");
  link.href = URL.createObjectURL(blob);
  link.download = file;
  link.click();
  URL.revokeObjectURL(link.href);
}

function memberCell(name) {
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

// Writes the format of `tallyring board export`. `url` already has a query.
export function CsvDownload({ url, file, definition }) {
  const download = useChange(async () => {
    const columns = definition.columns?.map(({ name }) => name);
    const rows = [["rank", "member", ...(columns ?? ["score"]), "reached_at", "name", "data"]];
    const seen = new Set(); // a member whose score falls meanwhile is returned again
    for (let query = "offset=0"; query; ) {
      const page = await (await call("GET", `${url}&limit=${DOWNLOAD_PAGE}&${query}`)).json();
      for (const { rank, member, score, reached_at: at, profile, data } of page.entries) {
        if (member === null || seen.has(member)) continue; // null: erased
        seen.add(member);
        const scores = columns?.map((name) => score[name]) ?? [score];
        rows.push([rank, memberCell(member), ...scores, at, memberCell(profile?.name ?? ""), dataCell(data)]);
      }
      query = nextQuery(page);
    }
    const used = [-2, -1].filter((at) => rows.some((row, index) => index > 0 && row.at(at)));
    const lines = rows.map((row) => csvLine([...row.slice(0, -2), ...used.map((at) => row.at(at))]));
    save(new Blob(["\ufeff", ...lines], { type: "text/csv" }), file);
  });
  return html`
    <button class="quiet" aria-busy=${download.busy} onClick=${() => download.run()}>
      Download CSV</button>
    <${ProblemBox} problem=${download.problem} />`;
}
