// The agent's preview of a new, changed or reset board, with the button that confirms it.
import { html } from "./html.js";
import { Losses, OutdatedPreview } from "./losses.js";
import { Table } from "./parts.js";
import { boardLink, definitionWords, optionWords, valueWords, windowWords } from "./words.js";

export function Preview({ result, isNew, reset, save, cancel }) {
  const { board, changes = [], changed, created, definition, warnings = [], losses } = result;
  if (isNew && !created) {
    return html`<article class="problem" role="alert">
      The board <a href=${boardLink(board)}>${board}</a> already exists. Change it there, or choose another name.
    </article>`;
  }
  const lost = losses.items.map(({ message }) => message);
  const isDangerous = reset || lost.length > 0;
  const alerts = warnings.filter((text) => !lost.includes(text))
    .map((text) => html`<p role="alert"><span class="tag warning">warning</span> ${text}</p>`);
  if (!changed) return html`<article role="status"><p>Nothing would change.</p>${alerts}</article>`;
  let [what, button] = [`These fields of ${board} will change in every region:`, "Change"];
  if (created) [what, button] = [`${board} will be created in every region.`, "Define"];
  if (reset) {
    what = `All scores on ${board} will be cleared in every region. This cannot be undone.`;
    button = "Reset";
  }
  const columns = [
    ["field", ({ field }) => field, "name"],
    ["before", ({ before, after }) => lines(before, after), "detail"],
    ["after", ({ before, after }) => lines(after, before), "detail"],
  ];
  return html`<article class=${isDangerous ? "problem" : ""} role="status">
    <${OutdatedPreview} preview=${result} />
    <p><strong>${what}</strong></p>
    ${created && html`<p>${definitionWords(definition, board)}</p>`}
    ${changes.length > 0
      && html`<${Table} columns=${columns} rows=${changes} keyOf=${({ field }) => field} stacks />`}
    <section aria-label="Windows">
      <strong>Windows${!created && " afterwards"}:</strong>
      <ul>${definition.windows.map((window) => html`<li key=${window.name}>${windowLine(window)}</li>`)}</ul>
    </section>
    <${Losses} losses=${losses} />
    ${alerts}
    <div class="actions">
      <button class=${isDangerous ? "danger" : ""} aria-busy=${save.busy} onClick=${() => save.run()}>
        ${button} ${board}</button>
      ${cancel}
    </div>
  </article>`;
}

// The zone is named even if it is UTC, unless the window has no boundaries that depend on it.
function windowLine({ name, zone, ...options }) {
  const hasZone = options.every || options.keep_yesterday || !(name === "all" || options.start);
  const details = [hasZone && `time zone ${zone}`, optionWords(options)].filter(Boolean).join(", ");
  return details ? `${windowWords(name)}: ${details}` : windowWords(name);
}

// One line per item of a list. Those that the other side has too are muted.
function lines(value, other) {
  const texts = (items) => (Array.isArray(items) ? items.map(valueWords)
    : [items?.constructor === Object ? optionWords(items) : valueWords(items)]);
  return texts(value).map((text) => html`<div class=${texts(other).includes(text) ? "muted" : ""}>${text}</div>`);
}
