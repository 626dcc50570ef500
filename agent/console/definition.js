// Defines, changes and resets a board: first a preview of what would happen, then the change.
// The JSON text is the only state. A control replaces its own option and leaves all others alone.
import { call, pathOf, useChange } from "./api.js";
import { Preview } from "./definition-preview.js";
import { Choice, Field, Kept, NumberField } from "./fields.js";
import { html, useRef, useState } from "./html.js";
import { confirmPreview } from "./losses.js";
import { announce } from "./notice.js";
import { ProblemBox, closeCard } from "./parts.js";
import { BandFields, GroupingFields } from "./reward-fields.js";
import { WindowFields, withStoredBounds } from "./window-fields.js";
import { RULES, TIES, boardLink, isFamily, number } from "./words.js";

const NEW = { rule: "sum", order: "high", windows: [{ name: "all" }] };
const UNTIMED = ["distinct", "unique", "trend"]; // rules without timestamps or a score range
const FAMILY_RULES = ["sum", "best", "latest"];
// Defaults that the agent spells out for some rules, and rejects for the others.
const RULE_DEFAULTS = { key_retention: "1h", min_entries: 1 };

const textOf = (definition) => JSON.stringify(definition, null, 2);

// Without `board` it defines a new one. `tag` is the ETag of the definition that is changed: if
// another operator has changed it meanwhile, the agent rejects the request.
export function DefinitionForm({ board, tag, changed }) {
  const [name, setName] = useState(board?.board ?? "");
  const [text, setText] = useState(textOf(board?.definition ?? NEW));
  const [reset, setReset] = useState(false);
  const [preview, setPreview] = useState(null);
  const form = useRef();
  const definition = parsed(text);
  const request = JSON.stringify([name, reset, text]); // a preview applies only to its own request
  const path = pathOf("boards", name);
  const send = async (query) => {
    const headers = tag ? { "If-Match": tag } : {};
    let response;
    if (!board) response = call("POST", path + query, definition);
    else if (reset) response = call("POST", `${path}/reset${query}`, definition, headers);
    else response = call("PATCH", path + query, mergePatch(board.definition, definition), headers);
    try {
      return await (await response).json();
    } catch (problem) {
      if (board || problem.code !== "board_conflict") throw problem;
      await call("GET", path).catch(() => Promise.reject(problem));
      return { board: name, created: false }; // it exists, with other fixed options
    }
  };
  const close = () => form.current && closeCard(form.current); // a poll may have replaced the form
  const look = useChange(async () => setPreview({ request, result: await send("?preview=true") }));
  const save = useChange(async () => {
    const result = board ? await confirmPreview(send, preview.result) : await send("");
    if (result.created) {
      announce(`${name} was created.`, boardLink(name));
    } else if (board && !result.preview) {
      close();
      changed();
      announce(`${name} was ${reset ? "reset" : "changed"}.`);
    } else {
      setPreview({ request, result });
    }
  });
  const switchReset = (isOn) => {
    setReset(isOn);
    if (!isOn && fitsControls(definition)) setText(textOf(withoutReset(definition, board.definition)));
  };
  const submit = (event) => {
    event.preventDefault();
    look.run();
  };
  const result = preview?.request === request && preview.result;
  const cancel = html`<button type="button" class="quiet" onClick=${close}>Cancel</button>`;
  return html`
    <form class="definition" ref=${form} onSubmit=${submit}>
      ${board
        ? html`<label>
            <input type="checkbox" role="switch" checked=${reset}
              onInput=${(event) => switchReset(event.target.checked)} />
            Reset: clear all scores</label>
          <p class="note">Stored scores depend on the disabled options, so only a reset can change them.</p>`
        : html`<${Field} label="Name" value=${name} set=${(value = "") => setName(value.trim())} required
            maxlength="64" pattern="[a-z0-9][a-z0-9._\\-]*\\*?" aria-describedby="name-form" />
          <p class="note" id="name-form">a to z and 0 to 9, then also dot, dash and underscore.
            ${" "}A final * defines a family, such as track.*</p>`}
      ${fitsControls(definition)
        ? html`<${Options} definition=${definition} board=${board} fixed=${Boolean(board) && !reset} ofFamily=${isFamily(name)}
            change=${(changes) => setText(textOf({ ...definition, ...changes }))} />`
        : html`<p role="alert">The JSON below is not a valid definition.</p>`}
      <details>
        <summary>Edit as JSON</summary>
        <label>Definition
          <textarea rows="14" spellcheck="false" aria-label="Definition" value=${text}
            onInput=${(event) => setText(event.target.value)} />
        </label>
      </details>
      <div class="buttons">
        <button disabled=${!definition} aria-busy=${look.busy}>Preview</button>
        ${!result?.changed && cancel}
      </div>
    </form>
    <${ProblemBox} problem=${look.problem ?? save.problem} />
    ${result && html`<${Preview} result=${result} isNew=${!board} reset=${reset} save=${save} cancel=${cancel} />`}`;
}

// Undoes the edits that need a reset, including those that followed from another rule.
function withoutReset(definition, stored) {
  const ofRule = definition.rule === stored.rule ? [] : ["rule", "ties", "members", ...Object.keys(RULE_DEFAULTS)];
  const storedWindow = ({ name }) => stored.windows.find((window) => window.name === name);
  return {
    ...definition,
    ...Object.fromEntries(["order", ...ofRule].map((field) => [field, stored[field]])),
    windows: definition.windows?.map((window) => withStoredBounds(window, storedWindow(window))),
  };
}

// The JSON merge patch that turns `before` into `after`: what `after` omits becomes null.
function mergePatch(before, after) {
  if (before?.constructor !== Object || after?.constructor !== Object) return after ?? null;
  const fields = Object.keys({ ...before, ...after });
  return Object.fromEntries(fields.map((field) => [field, mergePatch(before[field], after[field])]));
}

function parsed(text) {
  try {
    return JSON.parse(text);
  } catch {
    return null;
  }
}

// Whether typed JSON has the structure that the controls need. The agent validates the rest.
function fitsControls(definition) {
  const isList = (items) => items == null
    || (Array.isArray(items) && items.every((item) => typeof item?.name === "string" && isList(item.bands)));
  return definition?.constructor === Object
    && ["windows", "bands", "groups", "columns"].every((field) => isList(definition[field]));
}

function Options({ definition, board, fixed, ofFamily, change }) {
  const { rule, order, ties, windows, score, add, bands, groups, review, members, ...others } = definition;
  const mustChoose = !board && !members && UNTIMED.includes(rule);
  const rules = Object.entries(RULES).filter(([name]) => !ofFamily || FAMILY_RULES.includes(name));
  const setRule = (value) => {
    const defaults = Object.keys(RULE_DEFAULTS).filter((field) => others[field] === RULE_DEFAULTS[field]);
    change({
      rule: value,
      ...(board && UNTIMED.includes(value) && { members: members ?? "players" }),
      ties: UNTIMED.includes(value) && ["first", "last"].includes(ties) ? undefined : ties,
      ...Object.fromEntries(defaults.map((field) => [field, undefined])),
    });
  };
  return html`
    <div class="fields">
      <${Choice} label="Scoring rule" value=${rule} disabled=${fixed}
        options=${rules.map(([name, words]) => [name, `${name}: ${words}`])} set=${setRule} />
      <${Choice} label="Rank first" value=${order ?? "high"} disabled=${fixed}
        options=${[["high", "the highest score"], ["low", "the lowest score"]]}
        set=${(value) => change({ order: value })} />
      <${Choice} label="Tie-breaking" value=${ties ?? ""}
        options=${[["", "default for this rule"], ...Object.entries(TIES)]}
        set=${(value) => change({ ties: value || undefined })} />
      <${Choice} label="Members are" value=${members ?? (mustChoose ? "" : "players")} disabled=${Boolean(board)}
        options=${[...(mustChoose ? [["", "choose…"]] : []), ["players", "people"], ["items", "items, such as posts"]]}
        set=${(value) => change({ members: value || undefined })} />
    </div>
    <div class="fields">
      ${(score || !(others.columns || UNTIMED.includes(rule))) && html`<${ScoreRange} range=${score}
        defaults=${fixed && !board.definition.score ? board.score : null}
        set=${(value) => change({ score: value })} />`}
      ${(add || ["sum", "mean"].includes(rule)) && html`<${AddLimits} limits=${add} columns=${others.columns}
        set=${(value) => change({ add: value })} />`}
      ${rule !== "trend" && (review || !ofFamily) && html`<${Field} label="Review before payment" value=${review} placeholder="none"
        pattern="manual|[0-9]+[smhd]" title="manual, or a duration such as 2d" set=${(value) => change({ review: value })} />`}
    </div>
    <${Kept} options=${others} />
    <${WindowFields} windows=${windows ?? NEW.windows} stored=${board?.definition.windows ?? []}
      fixed=${fixed} ofFamily=${ofFamily} set=${(value) => change({ windows: value })} />
    ${(bands || !ofFamily) && html`<fieldset>
      <legend>Bands <small>name ranges of ranks; the first match wins</small></legend>
      <${BandFields} bands=${bands ?? []} set=${(value) => change({ bands: value })} />
    </fieldset>`}
    ${(groups || !ofFamily) && html`<fieldset>
      <legend>Groups <small>rank within countries, clans or divisions</small></legend>
      <${GroupingFields} groupings=${groups ?? []} set=${(value) => change({ groups: value })} />
    </fieldset>`}`;
}

// A copy of `object` with one field set; undefined if no field has a value.
function withField(object, field, value) {
  const copy = { ...object, [field]: value };
  return Object.values(copy).some((each) => each != null) ? copy : undefined;
}

function ScoreRange({ range, defaults, set }) {
  return [["min", "Lowest score"], ["max", "Highest score"]].map(([bound, label]) => html`
    <${NumberField} key=${bound} label=${label} value=${range?.[bound]} required=${Boolean(range)}
      placeholder=${typeof defaults?.[bound] === "number" ? `default ${number(defaults[bound])}` : "default"}
      set=${(value) => set(withField(range, bound, value))} />`);
}

// On a board with columns, each bound has a number per column.
function AddLimits({ limits, columns, set }) {
  return (columns?.map(({ name }) => name) ?? [null]).flatMap((column) =>
    [["min", "Least"], ["max", "Most"]].map(([bound, word]) => html`
      <${NumberField} key=${`${column} ${bound}`} label=${`${word}${column ? ` ${column}` : ""} per entry`}
        value=${column ? limits?.[bound]?.[column] : limits?.[bound]} placeholder="no limit"
        set=${(value) => set(withField(limits, bound, column ? withField(limits?.[bound], column, value) : value))} />`));
}
