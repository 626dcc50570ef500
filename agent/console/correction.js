// Sets or removes a player's score: in a board's open windows, or in one that is held for review.
import { call, pathOf, useChange } from "./api.js";
import { html, useState } from "./html.js";
import { Card, ProblemBox } from "./parts.js";
import { scoreText, windowWords } from "./words.js";

const RULES = ["sum", "best", "latest"];

export const takesCorrections = (definition) => RULES.includes(definition.rule) && !definition.results;

// A sliding window is corrected through its current day or hour.
function correctable(windows) {
  const names = windows.map(({ name }) => name);
  const ids = windows.map(({ name, window }) => {
    if (!name.startsWith("last:")) return window;
    const bucket = name.endsWith("d") ? "day" : "hour";
    return names.includes(bucket) ? null : bucket;
  });
  return [...new Set(ids.filter(Boolean))];
}

export function Correction({ board: { board, definition, windows }, name, change }) {
  const open = correctable(windows);
  if (!takesCorrections(definition) || !open.length) return null;
  return html`<${Card} title="Correct this score">
    <${CorrectionForm} board=${board} definition=${definition} windows=${open} name=${name} change=${change} />
  <//>`;
}

export function HeldCorrection({ view: { board, definition, window }, member, changed, openRevision }) {
  const [isCorrected, setCorrected] = useState(false);
  const change = async (method, path, body) => {
    const outcome = await (await call(method, path, body)).json();
    setCorrected(true);
    changed();
    return outcome;
  };
  return html`
    <p>Give <bdi>${member}</bdi> the right score in ${windowWords(window)}. Other windows keep their scores.</p>
    <${CorrectionForm} board=${board} definition=${definition} windows=${[window]} name=${member} change=${change} />
    ${isCorrected && html`<div class="buttons"><button onClick=${openRevision}>Continue to the revision</button></div>`}
    <p class="note">The final standings change only when you revise them.</p>`;
}

// `change` sends a request, and returns its response. A removal is previewed first.
function CorrectionForm({ board, definition, windows, name, change }) {
  const [removes, setRemoves] = useState(false);
  const [removal, setRemoval] = useState(null); // the URL to confirm, and its preview
  const [outcome, setOutcome] = useState(null);
  const fields = definition.columns?.map((column) => column.name) ?? ["score"];
  const correct = useChange(async (form) => {
    setOutcome(null);
    const path = pathOf("boards", board, "entries", name);
    const query = new URLSearchParams(form.get("window") ? { window: form.get("window") } : {});
    const reason = form.get("reason");
    if (removes) {
      query.set("reason", reason);
      const url = `${path}?${query}`;
      setRemoval({ url, preview: await (await call("DELETE", `${url}&preview=true`)).json() });
      return;
    }
    const values = form.getAll("value").map(Number);
    const score = definition.columns
      ? Object.fromEntries(fields.map((field, index) => [field, values[index]]))
      : values[0];
    setOutcome(await change("PUT", `${path}?${query}`, { score, reason }));
  });
  const remove = useChange(async () => {
    setOutcome(await change("DELETE", removal.url));
    setRemoval(null);
  });
  const submit = (event) => {
    event.preventDefault();
    correct.run(new FormData(event.target));
  };
  return html`
    <form onSubmit=${submit} onInput=${() => setRemoval(null)}>
      <label><input type="checkbox" role="switch" checked=${removes}
        onInput=${(event) => setRemoves(event.target.checked)} /> Remove the score instead</label>
      <div class="fields">
        <label>Window
          <select name="window">
            ${windows.map((window) => html`
              <option key=${window} value=${window}>${windowWords(window)}</option>`)}
            ${removes && windows.length > 1 && html`<option value="">all open windows</option>`}
          </select>
        </label>
        ${!removes && fields.map((field) => html`<label key=${field}>New ${field}
          <input name="value" type="number" step="any" required /></label>`)}
      </div>
      <label>Reason <input name="reason" maxlength="256" required /></label>
      ${!removal && html`<button class="danger" aria-busy=${correct.busy}>${removes ? "Remove" : "Set"} score</button>`}
    </form>
    ${removal && html`<article class="problem" role="status">
      <p>This removes the score of <bdi>${name}</bdi> in every region. ${outcomeText(removal.preview)}</p>
      <div class="actions">
        <button class="quiet" onClick=${() => setRemoval(null)}>Cancel</button>
        <button class="danger" aria-busy=${remove.busy} onClick=${() => remove.run()}>Confirm: remove the score</button>
      </div>
    </article>`}
    <${ProblemBox} problem=${correct.problem ?? (removal && remove.problem)} />
    ${outcome && html`<p role="status">${outcomeText(outcome)}</p>`}`;
}

function outcomeText({ changed, previous, score }) {
  if (!changed) return "Nothing changed.";
  const text = (value) => (value === null ? "no score" : scoreText(value));
  return Object.keys(score)
    .map((window) => `${windowWords(window)}: ${text(previous[window])} → ${text(score[window])}`)
    .join("; ");
}
