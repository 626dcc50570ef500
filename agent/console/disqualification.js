// Removes a member from one window, reinstates it, and lists a member's disqualifications.
import { call, get, pathOf, useChange, usePolled } from "./api.js";
import { html, useState } from "./html.js";
import { MergeNotice } from "./merges.js";
import { ProblemBox, Reason, Table, Time } from "./parts.js";
import { byWords } from "./versions.js";
import { boardLink, isFamily, scoreText, windowWords } from "./words.js";

const EVERY_MS = 10_000;

export const disqualificationPath = ({ board, window }, member) =>
  pathOf("boards", board, "windows", window, "disqualifications", member);

// A family has no single score to explain, so its disqualification is looked up in the member's list.
async function loadStatus({ board, window }, member) {
  if (!isFamily(board)) return get(`${pathOf("explain", board, member)}?${new URLSearchParams({ window })}`);
  const { disqualifications } = await get(`v1/disqualifications?${new URLSearchParams({ member })}`);
  return { disqualification: disqualifications.find((its) => its.board === board && its.window === window) };
}

// `openRevision` is set if the window is certified.
export function Disqualification({ view, member, changed, openRevision }) {
  const { board, window, noun } = view;
  const { data: explained, problem, reload } = usePolled(() => loadStatus(view, member), EVERY_MS);
  const [outcome, setOutcome] = useState(null); // of the last change
  const change = useChange(async (method, body) => {
    setOutcome(await (await call(method, disqualificationPath(view, member), body)).json());
    reload();
    changed();
  });
  if (!explained) return html`<${ProblemBox} problem=${problem} />`;
  const { disqualification, score } = explained;
  const submit = (event) => {
    event.preventDefault();
    change.run("PUT", { reason: event.target.reason.value });
  };
  return html`
    ${disqualification
      ? html`<p role="status"><bdi>${member}</bdi> was disqualified from ${windowWords(window)}${byWords(disqualification.by)}${" "}
            (<${Time} at=${disqualification.since} />)<${Reason} text=${disqualification.reason} /></p>
          <${MergeNotice} merged=${outcome?.merged} verb="Disqualify" />
          <div class="buttons">
            ${openRevision && html`<button onClick=${openRevision}>Continue to the revision</button>`}
            <button class="quiet" aria-busy=${change.busy} onClick=${() => change.run("DELETE")}>
              Reinstate <bdi>${member}</bdi></button>
          </div>`
      : html`${score === null
            ? html`<p role="alert"><span class="tag warning">warning</span> <bdi>${member}</bdi> has no score
                ${" "}in ${windowWords(window)}. Check the ID.</p>`
            : html`<p>${isFamily(board)
                ? `This applies to ${windowWords(window)} on every board of ${board}.`
                : html`<bdi>${member}</bdi> has ${scoreText(score)} in ${windowWords(window)}.`} A disqualification
                ${" "}hides the ${noun} in this window only, and can be undone.</p>`}
          <form onSubmit=${submit}>
            <label>Reason for the disqualification <input name="reason" maxlength="500" required /></label>
            <button class="danger" aria-busy=${change.busy}>Disqualify <bdi>${member}</bdi></button>
          </form>`}
    ${openRevision && html`<p class="note">The final standings change only when you revise them.</p>`}
    <${ProblemBox} problem=${change.problem ?? problem} />`;
}

export function MemberDisqualifications({ member, isOwn }) {
  const { data, problem } = usePolled(() => get(`v1/disqualifications?${new URLSearchParams({ member })}`), EVERY_MS, member);
  const rows = data?.disqualifications.filter(isOwn) ?? [];
  if (!rows.length && !problem) return null;
  const columns = [
    ["board", (row) => row.board, "name"],
    ["window", ({ board, window }) => html`<a href=${boardLink(board, { window })}>${windowWords(window)}</a>`],
    ["since", (row) => html`<${Time} at=${row.since} />`, "detail"],
    ["by", (row) => (row.by === "until" ? "an expired ban" : html`<bdi>${row.by}</bdi>`), "detail"],
    ["reason", (row) => html`<bdi>${row.reason}</bdi>`, "detail"],
  ];
  return html`<article>
    <h2>Disqualifications</h2>
    <${ProblemBox} problem=${problem} />
    ${rows.length > 0 && html`<${Table} columns=${columns} rows=${rows} keyOf=${(row) => `${row.board} ${row.window}`} stacks />`}
  </article>`;
}
