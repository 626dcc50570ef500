// Sets or removes a player's score on one board.
import { pathOf, useChange } from "./api.js";
import { html, useState } from "./html.js";
import { Card, ProblemBox } from "./parts.js";
import { scoreText, windowWords } from "./words.js";

const RULES = ["sum", "best", "latest"];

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
  const [removes, setRemoves] = useState(false);
  const [outcome, setOutcome] = useState(null);
  const fields = definition.columns?.map((column) => column.name) ?? ["score"];
  const correct = useChange(async (form) => {
    setOutcome(null);
    const path = pathOf("boards", board, "entries", name);
    const query = new URLSearchParams(form.get("window") ? { window: form.get("window") } : {});
    const reason = form.get("reason");
    if (removes) {
      query.set("reason", reason);
      setOutcome(await change("DELETE", `${path}?${query}`));
      return;
    }
    const values = form.getAll("value").map(Number);
    const score = definition.columns
      ? Object.fromEntries(fields.map((field, index) => [field, values[index]]))
      : values[0];
    setOutcome(await change("PUT", `${path}?${query}`, { score, reason }));
  });
  const open = correctable(windows);
  if (!RULES.includes(definition.rule) || definition.results || !open.length) return null;
  const submit = (event) => {
    event.preventDefault();
    correct.run(new FormData(event.target));
  };
  return html`<${Card} title="Correct this score">
    <form onSubmit=${submit}>
      <label><input type="checkbox" role="switch" checked=${removes}
        onInput=${(event) => setRemoves(event.target.checked)} /> Remove the score instead</label>
      <div class="fields">
        <label>Window
          <select name="window">
            ${open.map((window) => html`
              <option key=${window} value=${window}>${windowWords(window)}</option>`)}
            ${removes && open.length > 1 && html`<option value="">all open windows</option>`}
          </select>
        </label>
        ${!removes && fields.map((field) => html`<label key=${field}>New ${field}
          <input name="value" type="number" step="any" required /></label>`)}
      </div>
      <label>Reason <input name="reason" maxlength="256" required /></label>
      <button class="danger" aria-busy=${correct.busy}>${removes ? "Remove" : "Set"} score</button>
    </form>
    <${ProblemBox} problem=${correct.problem} />
    ${outcome && html`<p role="status">${outcomeText(outcome)}</p>`}
  <//>`;
}

function outcomeText({ changed, previous, score }) {
  if (!changed) return "Nothing changed.";
  const text = (value) => (value === null ? "no score" : scoreText(value));
  return Object.keys(score)
    .map((window) => `${windowWords(window)}: ${text(previous[window])} → ${text(score[window])}`)
    .join("; ");
}
