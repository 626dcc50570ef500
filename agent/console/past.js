// One member's certified results, newest first.
import { get, pathOf, readAll, usePolled } from "./api.js";
import { html, useRef, useState } from "./html.js";
import { ProblemBox } from "./parts.js";
import { Places, isUnknown } from "./places.js";

const EVERY_MS = 60_000;
const BOARDS_MAX = 20;
const WINDOWS_STEP = 10; // per board

const hasEnd = ({ name }) => name !== "all" && !name.startsWith("last:");
const endOf = (window) => Date.parse(window.end ?? window.final.certified_at);
const newestFirst = (one, two) => endOf(two) - endOf(one);

async function loadPast(member, boards, depth) {
  const certified = await Promise.all(boards.map(async ({ board }) => {
    const { windows } = await get(`${pathOf("boards", board, "windows")}?limit=1000`);
    return windows.filter((its) => its.final).map((its) => ({ ...its, board })).sort(newestFirst);
  }));
  const checked = certified.flatMap((windows) => windows.slice(0, depth)).sort(newestFirst);
  const results = await readAll(checked.map(({ board, window }) => ({ board, window, member, final: true })));
  return {
    rows: results.filter((row) => row.rank).map((row) => ({ ...row, places: Object.values(row.groups ?? {}) })),
    problem: results.find(isUnknown)?.problem,
    hasOlder: certified.some((windows) => windows.length > depth),
  };
}

// Only the first `boards` are searched. `rows` is undefined until they are loaded.
export function usePast(member, boards) {
  const [depth, setDepth] = useState(WINDOWS_STEP);
  const candidates = boards.filter(({ definition, family }) => !family && definition.windows.some(hasEnd));
  const searched = candidates.slice(0, BOARDS_MAX);
  const key = [depth, ...searched.map(({ board }) => board).sort()].join();
  const { data, problem } = usePolled(() => loadPast(member, searched, depth), EVERY_MS, key);
  const last = useRef(); // stays visible while older results load
  if (data) last.current = data;
  return {
    ...last.current,
    problem: problem ?? data?.problem,
    isTruncated: candidates.length > searched.length,
    showOlder: () => setDepth(2 * depth),
  };
}

export function PastResults({ member, past: { rows = [], problem, hasOlder, isTruncated, showOlder } }) {
  if (!rows.length && !problem && !hasOlder && !isTruncated) return null;
  return html`<article>
    <h2>Past results</h2>
    <${ProblemBox} problem=${problem} />
    ${rows.length > 0
      ? html`<${Places} member=${member} rows=${rows} />`
      : !problem && html`<p>None in the most recent final standings.</p>`}
    ${isTruncated && html`<p class="note">Only ${BOARDS_MAX} boards were searched.</p>`}
    ${hasOlder && html`<div class="actions"><button class="quiet" onClick=${showOlder}>Search older windows</button></div>`}
  </article>`;
}
