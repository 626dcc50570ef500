// One page of ranks or final standings, with the controls that turn pages and jump to a rank.
import { html, useRef, useState } from "./html.js";
import { ProblemBox } from "./parts.js";
import { Ranks } from "./table.js";
import { number } from "./words.js";

export const PAGE = 25;

// The query of the following page, or null. Ranks have a cursor; other lists only an offset.
export function nextQuery({ next, offset, entries, total }) {
  if (next) return `cursor=${encodeURIComponent(next)}`;
  const end = offset + entries.length;
  return entries.length && end < total ? `offset=${end}` : null;
}

function previousQuery({ previous, offset, total }) {
  const start = Math.min(offset, total) - PAGE;
  if (start <= 0) return "";
  return previous ? `cursor=${encodeURIComponent(previous)}` : `offset=${start}`;
}

// `query` is empty on the first page. `rank` is set if the page was reached by a jump.
export function usePaging() {
  const [state, setState] = useState({ query: "" });
  return {
    ...state,
    turn: (query) => setState({ query }),
    jump: (rank) => setState({ query: rank > 1 ? `offset=${rank - 1}` : "", rank }),
  };
}

export function Pager({ page, paging: { query, turn } }) {
  const next = page && nextQuery(page);
  if (!next && !query) return null;
  return html`<div class="pager">
    <button class="quiet" disabled=${!query} onClick=${() => turn("")}>Top</button>
    <button class="quiet" disabled=${!query || !page} onClick=${() => turn(previousQuery(page))}>
      Previous</button>
    ${page?.entries.length > 0 && html`<span>
      ${number(page.offset + 1)}–${number(page.offset + page.entries.length)}</span>`}
    <button class="quiet" disabled=${!next} onClick=${() => turn(next)}>Next</button>
  </div>`;
}

function RankJump({ jump }) {
  const submit = (event) => {
    event.preventDefault();
    jump(event.target.rank.valueAsNumber);
  };
  return html`<form class="jump" onSubmit=${submit}>
    <input name="rank" type="number" min="1" required aria-label="Go to rank" placeholder="rank" />
    <button class="quiet">Go</button>
  </form>`;
}

// The previous page stays visible while the next one loads, so that the layout does not jump.
// `title` and `intro` are functions of the page. `extra` is one more column.
export function RankPage({ title, intro, page: loaded, problem, paging, noun, groupLink, extra, actions }) {
  const last = useRef();
  if (loaded || problem) last.current = loaded;
  const page = last.current;
  if (!page && !paging.query) return html`<${ProblemBox} problem=${problem} />`;
  const isPastEnd = page?.total > 0 && !page.entries.length;
  return html`
    <${ProblemBox} problem=${problem} />
    <article>
      ${page && html`<div class="heading">
        <h2>${title(page)}</h2>
        ${page.total > 0 && html`<${RankJump} jump=${paging.jump} />`}
      </div>`}
      ${page && intro && html`<p class="note">${intro(page)}</p>`}
      ${isPastEnd && html`<p role="status">The ranking ends at position ${number(page.total)}.</p>`}
      ${page && !isPastEnd && html`<${Ranks} entries=${page.entries} noun=${noun} groupLink=${groupLink}
        compared=${page.compared} extra=${extra} marked=${paging.rank && page.entries[paging.rank - 1 - page.offset]} />`}
      <div class="actions"><${Pager} page=${loaded} paging=${paging} />${actions}</div>
    </article>`;
}
