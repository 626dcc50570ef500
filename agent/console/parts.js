// What several views show: problems, tables, sections to open, players, and times.
import { useChange } from "./api.js";
import { createContext, html, useContext, useId, useState } from "./html.js";
import { playerLink, time } from "./words.js";

export function ProblemBox({ problem }) {
  if (!problem) return null;
  return html`<article class="problem" role="alert">
    <strong>${problem.message}</strong>
    ${problem.hint && html`<p>${problem.hint}</p>`}
  </article>`;
}

// A column is [title, function of a row, kind]; false ones are skipped. The kinds are `name` (the
// row's header), `number`, `narrow`, `block` (which wraps), `detail` and `optional` (hidden on a phone).
// With `stacks`, a phone shows a row on several lines, with each `detail` on its own, after its title.
export function Table({ columns: all, rows, keyOf, marked, stacks }) {
  const columns = all.filter(Boolean);
  const cell = (row) => ([title, content, kind]) => (kind === "name"
    ? html`<th scope="row" class=${kind}>${content(row)}</th>`
    : html`<td class=${kind} data-title=${title}>${content(row)}</td>`);
  return html`<div class="wide"><table class=${stacks ? "stacks" : undefined}>
    <thead><tr>${columns.map(([title, , kind]) => html`<th scope="col" class=${kind}>${title}</th>`)}</tr></thead>
    <tbody>${rows.map((row) => html`
      <tr key=${keyOf(row)} aria-current=${row === marked || undefined}>${columns.map(cell(row))}</tr>`)}
    </tbody>
  </table></div>`;
}

// A section to open: its content is made, and loads its data, once it is open.
// `cardRef` lets `openCard` open it from elsewhere on the page.
export function Card({ title, cardRef, children }) {
  const [open, setOpen] = useState(false);
  return html`<details class="card" ref=${cardRef} onToggle=${(event) => setOpen(event.target.open)}>
    <summary>${title}</summary>
    ${open && children}
  </details>`;
}

// Opens a card, and keeps it in view until the user acts.
export function openCard({ current: details }) {
  details.open = true;
  details.querySelector("summary").focus({ preventScroll: true });
  // Its content loads later, and a short page cannot scroll that far yet.
  const follower = new ResizeObserver(() => details.scrollIntoView());
  follower.observe(document.querySelector("main"));
  const userActs = new AbortController();
  const stop = () => {
    follower.disconnect();
    userActs.abort();
  };
  for (const type of ["pointerdown", "keydown", "wheel"]) addEventListener(type, stop, { signal: userActs.signal });
}

// Closes the card around an element, which discards the state of its content.
export function closeCard(element) {
  const details = element.closest("details.card");
  details.open = false;
  details.querySelector("summary").focus({ preventScroll: true });
}

const deletedList = (losses) => html`<strong>Permanently lost in every region:</strong>
  <ul>${losses.map((loss) => html`<li key=${loss}>${loss}</li>`)}</ul>`;

// A change that nobody can undo. Its button comes with what is lost, which `look` finds out and `show` displays.
// `change` receives those losses, and a function that replaces them if they turn out to be outdated.
export function ForGood({ preview = "Preview data loss", button, look, show = deletedList, change }) {
  const [losses, setLosses] = useState(null);
  const looking = useChange(async () => setLosses(await look()));
  const changing = useChange(change);
  return html`
    <button class="quiet" aria-busy=${looking.busy} onClick=${() => looking.run()}>
      ${preview}</button>
    ${losses && html`<article class="problem" role="status">
      ${show(losses)}
      <div class="actions">
        <button class="danger" aria-busy=${changing.busy} onClick=${() => changing.run(losses, setLosses)}>${button}</button>
        <button class="quiet" onClick=${() => setLosses(null)}>Cancel</button>
      </div>
    </article>`}
    <${ProblemBox} problem=${changing.problem ?? looking.problem} />`;
}

// Where `PlayerLink` leads. The views of a board of counters or items replace it.
export const MemberLinks = createContext(playerLink);

// Anyone may choose any display name, so the member's ID is always shown too.
export const PlayerLink = ({ name, profile }) => html`
  <a href=${useContext(MemberLinks)(name)}><bdi>${profile?.name ?? name}</bdi></a>${profile && html`${" "}
  <small><bdi>${name}</bdi></small>`}`;

// The API finds players by their whole ID. Spaces around a pasted one are dropped, but an ID may
// really have them, so a second button keeps them.
export function PlayerSearch({ label, name = "", find }) {
  const id = useId();
  const [text, setText] = useState(name);
  const member = text === name ? name : text.trim();
  const submit = (event) => {
    event.preventDefault();
    find(member);
  };
  return html`<form role="search" onSubmit=${submit}>
    <label for=${id}>${label}</label>
    <div role="group">
      <input id=${id} name="player" type="search" value=${text} placeholder="exact ID" required
        onInput=${(event) => setText(event.target.value)} />
      <button>Show</button>
    </div>
    ${member !== text && html`<p>
      <button type="button" class="quiet small" onClick=${() => find(text)}>Search with the spaces</button></p>`}
  </form>`;
}

// Previous and Next for a list with only forward cursors. `cursors` are those of the pages up to this one.
export function CursorPager({ cursors, setCursors, next }) {
  return (next || cursors.length > 0) && html`<div class="pager">
    <button class="quiet" disabled=${!cursors.length} onClick=${() => setCursors(cursors.slice(0, -1))}>Previous</button>
    <button class="quiet" disabled=${!next} onClick=${() => setCursors([...cursors, next])}>Next</button>
  </div>`;
}

export const Reason = ({ text }) => text && html`: “<bdi>${text}</bdi>”`;

export function Time({ at }) {
  return at ? html`<time datetime=${at} title=${at}>${time(at)}</time>` : "–";
}
