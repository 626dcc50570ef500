// Closed windows that are not certified yet: what each waits for, and its deadline.
import { get, usePolled } from "./api.js";
import { html } from "./html.js";
import { ProblemBox, Table, Time } from "./parts.js";
import { boardLink, number, plural, windowWords } from "./words.js";

const EVERY_MS = 5_000;
const SHOWN_MAX = 100;

export const mayListPending = ({ scopes, boards }) => scopes.includes("admin") && boards === "*";

function progressWords(progress) {
  if (!progress) return "waiting";
  return progress.stage === "queued" ? "queued" : `${progress.stage}, ${progress.percent}%`;
}

// `board` and `window` restrict the list. Nothing is shown while it is empty.
export function Pending({ board, window }) {
  const { data, problem } = usePolled(() => get("v1/finals/pending"), EVERY_MS);
  const rows = (data?.windows ?? []).filter((row) =>
    (!board || row.board === board) && (!window || row.window === window));
  const columns = [
    ["board", (row) => row.board, "name"],
    ["window", (row) => html`<a href=${boardLink(row.board, { window: row.window })}>${windowWords(row.window)}</a>`],
    ["waits for", (row) => row.waits_for.join(", ") || "no agent", "detail"],
    ["progress", (row) => progressWords(row.progress), "detail"],
    ["deadline", (row) => (row.deadline ? html`<${Time} at=${row.deadline} />` : "none"), "detail"],
  ];
  return html`
    ${problem?.code !== "unreachable" && html`<${ProblemBox} problem=${problem} />`}
    ${rows.length > 0 && html`<article>
      <h2>${plural(rows.length, "window")} waiting for certification</h2>
      <${Table} columns=${columns} rows=${rows.slice(0, SHOWN_MAX)} stacks
        keyOf=${(row) => `${row.board} ${row.window}`} />
      <p class="note">${rows.length > SHOWN_MAX && `The first ${number(SHOWN_MAX)} are shown. `}After a deadline,
        ${" "}a majority of the agents certifies without the unreachable ones. Without a deadline or a majority,
        ${" "}a window waits until they return or you certify it without them.</p>
    </article>`}`;
}
