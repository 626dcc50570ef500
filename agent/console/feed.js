// The feed of certified and revised final standings, newest first.
import { get, usePolled } from "./api.js";
import { allBoards } from "./boards.js";
import { html, useEffect, useRef } from "./html.js";
import { ProblemBox, Table, Time } from "./parts.js";
import { Pending, mayListPending } from "./pending.js";
import { Reviews } from "./review.js";
import { boardLink, isFamily, plural, windowWords } from "./words.js";

const EVERY_MS = 10_000;
const PAGE = 200;
const PAGES_PER_LOAD = 10;

// The feed is read oldest first. `tail.cursor` advances to the last full page, which is read again
// on each poll because `current` and `conflict` can change. Returns null before the end is reached.
async function loadNewest(board, tail) {
  let [cursor, full] = [tail.cursor, []];
  for (let count = 0; count < PAGES_PER_LOAD; count += 1) {
    const query = new URLSearchParams({ limit: PAGE, ...(board && { board }), ...(cursor && { cursor }) });
    const { finals, next } = await get(`v1/finals?${query}`);
    if (finals.length < PAGE) return [...full, ...finals].reverse().slice(0, PAGE);
    tail.cursor = cursor;
    [cursor, full] = [next, finals];
  }
  return null;
}

const boardsWithFinals = async () => (await allBoards()).filter(({ board }) => !isFamily(board));

export function Feed({ options, caller }) {
  const { data: boards, problem } = usePolled(boardsWithFinals, EVERY_MS);
  const seesAll = caller.boards === "*"; // other tokens must name a board
  const board = options.get("board") ?? (seesAll ? "" : boards?.[0]?.board);
  const choose = ({ target: { value } }) => {
    location.hash = value ? `#/finals?board=${value}` : "#/finals";
  };
  return html`
    <h1>Final standings</h1>
    <p>Windows that wait for you, then the feed that payout jobs read, newest first.</p>
    <div class="fields"><label>Board
      <select value=${board} onChange=${choose}>
        ${seesAll && html`<option value="">all boards</option>`}
        ${boards?.map(({ board: name }) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
    </label></div>
    ${boards && board !== undefined && html`<${Reviews} board=${board}
      generations=${new Map(boards.map((each) => [each.board, each.generation]))} />`}
    ${mayListPending(caller) && html`<${Pending} board=${board} />`}
    ${boards && board !== undefined
      ? html`<${Newest} key=${board} board=${board} boards=${boards} />`
      : html`<${ProblemBox} problem=${problem} />`}`;
}

function Newest({ board, boards }) {
  const tail = useRef({});
  const load = () => loadNewest(board, tail.current);
  const { data: finals, problem, loadedAt, reload } = usePolled(load, EVERY_MS);
  useEffect(() => {
    if (finals === null) reload();
  }, [loadedAt]);
  if (!finals) return problem ? html`<${ProblemBox} problem=${problem} />` : html`<p>Reading the feed…</p>`;
  const generations = new Map(boards.map((each) => [each.board, each.generation]));
  const status = (final) => statusOf(final, generations.get(final.board));
  // The board view shows only the current generation.
  const window = ({ board: name, window: id, generation, current, version, deleted }) => (!deleted && generation === generations.get(name)
    ? html`<a href=${boardLink(name, { window: id, version: !current && String(version) })}>${windowWords(id)}</a>`
    : windowWords(id));
  const columns = [
    ["board", (final) => final.board, "name"],
    ["window", window],
    ["size", (final) => plural(final.members, "member"), "number"],
    ["status", status, "block"],
    ["certified", (final) => html`<${Time} at=${final.certified_at} />`, "optional"],
    ["ID", ({ id }) => html`<code>${id}</code>`, "optional"],
  ];
  return html`
    <${ProblemBox} problem=${problem} />
    <article>
      ${finals.length
        ? html`<${Table} columns=${columns} rows=${finals} keyOf=${({ id }) => id} stacks />`
        : html`<p>No window has been certified and released yet.</p>`}
      ${finals.length === PAGE && html`<p class="note">Only the newest ${PAGE} are shown.</p>`}
    </article>`;
}

function statusOf({ conflict, current, deleted, generation, mode, revision, version }, boardGeneration) {
  if (deleted) return html`<span class="tag muted">deleted</span>`;
  const tags = [
    conflict && ["conflict", "warning"],
    [current ? "current" : "replaced", current ? "" : "muted"],
    version > 0 && [`version ${version}`, "muted"],
    revision && ["revised", "muted"],
    mode === "deadline" && ["after the deadline", "muted"],
    mode === "override" && !revision && ["by override", "muted"],
    generation !== boardGeneration && [boardGeneration === undefined ? "board retired" : "before a reset", "muted"],
  ];
  return tags.filter(Boolean).map(([text, kind]) => html`<span class=${`tag ${kind}`}>${text}</span>${" "}`);
}
