// The parts of the board view that only a family and its boards have.
import { call, get, pathOf, usePolled } from "./api.js";
import { html, useState } from "./html.js";
import { PAGE } from "./paging.js";
import { Card, CursorPager, ProblemBox, Table } from "./parts.js";
import { BanForm, Details, Standing, withFamily } from "./player.js";
import { FamilyBoardReset } from "./retirement.js";
import { boardLink, familyPrefix, nounOf, number, windowWords } from "./words.js";

const EVERY_MS = 10_000;

// The search accepts a board's full name, or only the part after the family's prefix.
export function FamilyBoards({ view }) {
  const [text, setText] = useState("");
  const [start, typed] = [familyPrefix(view.board), text.trim().toLowerCase()];
  const name = typed.startsWith(start) ? typed : start + typed;
  const prefix = start.startsWith(typed) ? start : name;
  const open = (event) => {
    event.preventDefault();
    location.hash = boardLink(name, { window: view.window });
  };
  return html`<form role="search" onSubmit=${open}>
      <div role="group">
        <input type="search" aria-label="Board name" placeholder="name of a board, or its beginning" value=${text}
          onInput=${(event) => setText(event.target.value)} />
        <button disabled=${name === start}>Open</button>
      </div>
    </form>
    <${List} key=${prefix} view=${view} prefix=${prefix} />`;
}

function List({ view: { board, window, noun }, prefix }) {
  const [cursors, setCursors] = useState([]);
  const query = new URLSearchParams({ window, prefix, limit: PAGE, ...(cursors.length && { cursor: cursors.at(-1) }) });
  const { data: page, problem } = usePolled(() => get(`${pathOf("boards", board, "boards")}?${query}`), EVERY_MS, String(query));
  const columns = [
    ["board", (row) => html`<a href=${boardLink(row.board, { window })}>${row.board}</a>`, "name"],
    [`${noun}s`, (row) => number(row.total), "number"],
  ];
  return html`<${ProblemBox} problem=${problem} />
    ${page && html`<article>
      <h2>Boards with ranks, ${windowWords(page.window)}</h2>
      ${page.boards.length
        ? html`<${Table} columns=${columns} rows=${page.boards} keyOf=${(row) => row.board} />`
        : html`<p role="status">No boards found${page.next && " on this page"}.</p>`}
      <div class="actions"><${CursorPager} cursors=${cursors} setCursors=${setCursors} next=${page.next} /></div>
    </article>`}`;
}

// A player's page omits the boards on which it has no rank, so moderation is also offered here.
export function FamilyMember({ board, member, caller, changed }) {
  const [outcome, setOutcome] = useState(null); // of the last change
  const [noun, isAdmin] = [nounOf(board), caller.scopes.includes("admin")];
  const query = new URLSearchParams({ member });
  const bans = usePolled(async () => (isAdmin ? (await get(`v1/bans?${query}`)).bans : []), EVERY_MS);
  const appliesHere = (ban) => [board.board, board.family].includes(ban.board);
  const change = async (method, path, body) => {
    const result = await (await call(method, path, body)).json();
    setOutcome(result);
    bans.reload();
    changed();
    return result;
  };
  return html`
    <${ProblemBox} problem=${bans.problem} />
    ${bans.data?.filter(appliesHere).map((ban) => html`<${Standing} key=${ban.board} ban=${ban} change=${change} />`)}
    <${Card} key="details" title=${html`Details of <bdi>${member}</bdi>`}>
      <${Details} board=${board} name=${member} ranks=${outcome} change=${isAdmin && change} /><//>
    ${isAdmin && html`<${Card} key="ban" title=${`Ban this ${noun}`}>
      <${BanForm} name=${member} noun=${noun} boards=${withFamily(board, caller)} change=${change} /><//>`}`;
}

// `changed` is false if the caller may not reopen the board.
export const RetiredBoard = ({ board, tag, changed }) => html`
  <p class="back"><a href=${boardLink(board.family)}>← ${board.family}</a></p>
  <h1>${board.board}</h1>
  <p>This board is retired. It serves no ranks and rejects entries.</p>
  ${changed && html`<${Card} title="Reopen this board">
    <${FamilyBoardReset} board=${board} tag=${tag} changed=${changed} /><//>`}`;
