// All boards, with a search.
import { get, pathOf, usePolled } from "./api.js";
import { DefinitionForm } from "./definition.js";
import { html, useState } from "./html.js";
import { Card, ProblemBox } from "./parts.js";
import { RULES, boardLink, isFamily, nounOf, plural, windowWords } from "./words.js";

const EVERY_MS = 10_000;
const COUNT_EVERY_MS = 60_000;
const PAGE = 1_000;
const SHOWN_MAX = 100;

// All boards that the token may read: at most 10,000, a thousand at a time.
export async function allBoards() {
  const boards = [];
  let total = 1;
  while (boards.length < total) {
    const page = await get(`v1/boards?limit=${PAGE}&offset=${boards.length}`);
    if (!page.boards.length) break;
    boards.push(...page.boards);
    total = page.total;
  }
  return boards;
}

export function Boards({ caller }) {
  const [search, setSearch] = useState("");
  const { data: boards, problem } = usePolled(allBoards, EVERY_MS);
  return html`
    <h1>Boards</h1>
    <${ProblemBox} problem=${problem} />
    <label>Search
      <input type="search" placeholder="part of a name" value=${search}
        onInput=${(event) => setSearch(event.target.value)} />
    </label>
    ${boards && html`<${Found} boards=${boards} search=${search.trim().toLowerCase()} />`}
    ${caller.scopes.includes("admin") && html`<${Card} title="Define a new board">
      <${DefinitionForm} /><//>`}`;
}

// The number of members in the board's default window.
function MemberCount({ board, noun }) {
  const load = () => get(`${pathOf("boards", board, "entries")}?limit=1`);
  const { data } = usePolled(load, COUNT_EVERY_MS);
  return data && html`<small>${plural(data.total, noun)}, ${windowWords(data.window)}</small>`;
}

function Found({ boards, search }) {
  const found = boards.filter(({ board }) => board.includes(search));
  const more = found.length > SHOWN_MAX ? `; the first ${SHOWN_MAX} are shown` : "";
  return html`
    <p role="status">${plural(found.length, "board")}${search && " found"}${more}</p>
    <ul class="list">${found.slice(0, SHOWN_MAX).map(({ board, definition, windows }) => html`
      <li key=${board}><a href=${boardLink(board)}>
        <strong>${board}</strong>
        <span>${RULES[definition.rule]}</span>
        <small>${windows.map((its) => its.name).join(" · ")}</small>
        ${isFamily(board)
          ? html`<small>family of boards</small>`
          : html`<${MemberCount} board=${board} noun=${nounOf({ board, definition })} />`}
      </a></li>`)}
    </ul>`;
}
