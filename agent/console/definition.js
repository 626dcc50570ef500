// Defines, changes and resets a board: first a preview of what would happen, then the change.
import { call, pathOf, useChange } from "./api.js";
import { html, useState } from "./html.js";
import { ProblemBox } from "./parts.js";
import { RULES, TIES, boardLink } from "./words.js";

const WINDOWS = ["all", "hour", "day", "week", "month", "year"];
const NEW = { rule: "sum", order: "high", windows: [{ name: "all" }] };

// Without `board` it defines a new one. `tag` is the ETag of the definition that is changed: if
// another operator has changed it meanwhile, the agent refuses.
export function DefinitionForm({ board, tag, changed }) {
  const [name, setName] = useState(board?.board ?? "");
  const [text, setText] = useState(JSON.stringify(board?.definition ?? NEW, null, 2));
  const [reset, setReset] = useState(false);
  const [preview, setPreview] = useState(null);
  const fields = parsed(text);
  const send = async (options) => {
    const path = pathOf("boards", name, ...(reset ? ["reset"] : []));
    const headers = tag ? { "If-Match": tag } : {};
    return (await call(reset ? "POST" : "PUT", path + options, fields, headers)).json();
  };
  const look = useChange(async () => setPreview(await send("?preview=true")));
  const save = useChange(async () => {
    await send("");
    if (changed) changed();
    else location.hash = boardLink(name);
  });
  const submit = (event) => {
    event.preventDefault();
    look.run();
  };
  const change = (more) => setText(JSON.stringify({ ...fields, ...more }, null, 2));
  // Whatever is edited, the preview was of something else.
  return html`
    <form onSubmit=${submit} onInput=${() => setPreview(null)}>
      ${!board && html`<${Name} name=${name} setName=${setName} />`}
      ${fields
        ? html`<${Choices} fields=${fields} fixed=${board && !reset} change=${change} />`
        : html`<p role="alert">The definition is not valid JSON.</p>`}
      <details>
        <summary>Edit as JSON</summary>
        <label>Definition
          <textarea rows="14" spellcheck="false" value=${text}
            onInput=${(event) => setText(event.target.value)} />
        </label>
      </details>
      ${board && html`<label>
        <input type="checkbox" role="switch" checked=${reset}
          onInput=${(event) => setReset(event.target.checked)} />
        Reset: clear all scores</label>`}
      <button disabled=${!fields} aria-busy=${look.busy}>Preview</button>
    </form>
    <${ProblemBox} problem=${look.problem ?? save.problem} />
    ${preview && html`<${Preview} preview=${preview} reset=${reset} save=${save} />`}`;
}

function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

function Name({ name, setName }) {
  return html`<label>Name
      <input required maxlength="64" pattern="[a-z0-9][a-z0-9._\\-]*" aria-describedby="name-form"
        value=${name} onInput=${(event) => setName(event.target.value)} />
    </label>
    <small id="name-form">a to z and 0 to 9, then also dot, dash and underscore</small>`;
}

function Choices({ fields, fixed, change }) {
  const { rule, order = "high", ties, windows = NEW.windows } = fields;
  const counts = (name) => windows.some((its) => its.name === name);
  const toggle = (name) => change({
    windows: counts(name) ? windows.filter((its) => its.name !== name) : [...windows, { name }],
  });
  return html`
    <div class="fields">
      <${Choice} label="Scoring rule" value=${rule} options=${RULES} disabled=${fixed}
        choose=${(value) => change({ rule: value, ties: undefined })} />
      <${Choice} label="Rank first" value=${order} disabled=${fixed}
        options=${{ high: "the highest score", low: "the lowest score" }}
        choose=${(value) => change({ order: value })} />
      <${Choice} label="Tie-breaking" value=${ties ?? ""}
        options=${{ "": "default for this rule", ...TIES }}
        choose=${(value) => change({ ties: value || undefined })} />
    </div>
    <fieldset>
      <legend>Time windows</legend>
      ${WINDOWS.map((name) => html`<label key=${name}>
        <input type="checkbox" checked=${counts(name)} onInput=${() => toggle(name)} />
        ${name === "all" ? "all time" : name}</label>`)}
    </fieldset>`;
}

function Choice({ label, value, options, disabled, choose }) {
  return html`<label>${label}
    <select value=${value} disabled=${disabled} onInput=${(event) => choose(event.target.value)}>
      ${Object.entries(options).map(([option, words]) => html`
        <option key=${option} value=${option}>${words}</option>`)}
    </select>
  </label>`;
}

function Preview({ preview, reset, save }) {
  const { board, changes = [], changed, created } = preview;
  let [what, button] = [`These fields of ${board} will change in every region:`, "Change"];
  if (created) [what, button] = [`${board} will be created in every region.`, "Define"];
  if (reset) {
    what = `All scores on ${board} will be cleared in every region. This cannot be undone.`;
    button = "Reset";
  }
  if (!changed) return html`<article role="status">Nothing would change.</article>`;
  return html`<article class=${reset ? "problem" : ""} role="status">
    <p><strong>${what}</strong></p>
    <ul>${changes.map(({ field, before, after }) => html`
      <li key=${field}><b>${field}</b>: ${valueWords(before)} → ${valueWords(after)}</li>`)}
    </ul>
    <button class=${reset ? "danger" : ""} aria-busy=${save.busy} onClick=${() => save.run()}>
      ${button} ${board}</button>
  </article>`;
}

function valueWords(value) {
  if (value === null) return "the default";
  if (Array.isArray(value)) return value.map(windowWords).join(", ");
  return typeof value === "object" ? JSON.stringify(value) : String(value);
}

function windowWords({ name, ...others }) {
  const set = Object.entries(others).filter(([, value]) => value !== null && value !== true);
  const settings = set.map(([field, value]) => `${field} ${valueWords(value)}`).join(", ");
  return settings ? `${name} (${settings})` : name;
}
