// Lists counters, or the items of one board, in name order and by prefix.
import { getExact, pathOf, usePolled } from "./api.js";
import { allBoards } from "./boards.js";
import { Counter } from "./counter.js";
import { Choice } from "./fields.js";
import { html, useState } from "./html.js";
import { Item } from "./item.js";
import { PAGE } from "./paging.js";
import { CursorPager, MemberLinks, PlayerLink, ProblemBox, Table } from "./parts.js";
import { Banned } from "./player.js";
import { COUNTERS, boardFinder, boardLink, isFamily, itemLink, linksOf, nounOf, scoreText, windowWords } from "./words.js";

const EVERY_MS = 2_000;
const BOARDS_EVERY_MS = 10_000;

export function Counters({ name, options, caller }) {
  const { data, problem } = usePolled(allBoards, BOARDS_EVERY_MS);
  const [prefix, setPrefix] = useState("");
  if (!data) return html`<${ProblemBox} problem=${problem} />`;
  const isListed = (its) => nounOf(its) !== "player" && !isFamily(its.board);
  const boards = data.filter(isListed);
  const requested = options.get("board");
  const board = boardFinder(data)(requested ?? COUNTERS) ?? (!requested && boards[0]);
  if (!board || !isListed(board)) return html`<h1>Counters</h1><p>No such board of counters or items was found.</p>`;
  const Page = board.board === COUNTERS ? Counter : Item;
  if (name) return html`<${Page} key=${board.board} board=${board} name=${name} caller=${caller} />`;
  const choose = (value) => {
    location.hash = itemLink(value, "");
  };
  return html`<${MemberLinks.Provider} value=${linksOf(board)}>
    <h1>Counters</h1>
    <div class="fields">
      <${Choice} label="Board" value=${board.board} options=${boards.map((its) => [its.board, its.board])} set=${choose} />
      <label>Name begins with
        <input type="search" value=${prefix} onInput=${(event) => setPrefix(event.target.value)} />
      </label>
    </div>
    <${List} key=${`${board.board} ${prefix}`} board=${board} prefix=${prefix.trim()} />
    ${board.definition.members === "items" && caller.scopes.includes("admin")
      && html`<${Banned} key=${board.board} board=${board.board} />`}
  <//>`;
}

async function loadPage(board, query) {
  if (board !== COUNTERS) return getExact(`${pathOf("boards", board, "scores")}?${query}`);
  const { counters, next } = await getExact(`v1/counters?${query}`);
  return { scores: counters.map(({ name, value }) => ({ member: name, score: value })), next };
}

function List({ board, prefix }) {
  const [cursors, setCursors] = useState([]); // of the pages up to this one
  const query = new URLSearchParams({ prefix, limit: PAGE, ...(cursors.length && { cursor: cursors.at(-1) }) });
  const { data: page, problem } = usePolled(() => loadPage(board.board, query), EVERY_MS, String(query));
  const noun = nounOf(board);
  const columns = [
    [noun, (row) => html`<${PlayerLink} name=${row.member} />`, "name"],
    [page?.window ? windowWords(page.window) : "value", (row) => scoreText(row.score), "number"],
  ];
  return html`<${ProblemBox} problem=${problem} />
    ${page && html`<article>
      ${page.scores.length
        ? html`<${Table} columns=${columns} rows=${page.scores} keyOf=${(row) => row.member} />`
        : html`<p role="status">No ${noun}s found${page.next && " on this page"}.</p>`}
      <div class="actions">
        <${CursorPager} cursors=${cursors} setCursors=${setCursors} next=${page.next} />
        <a href=${boardLink(board.board)}>Show in rank order</a>
      </div>
    </article>`}`;
}
