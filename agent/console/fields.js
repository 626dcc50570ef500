// Controls of the board form. Each calls `set` only when it is edited, with undefined if it is
// empty, so an untouched option is sent exactly as it was stored.
import { html, useRef } from "./html.js";
import { optionWords } from "./words.js";

// Keeps the typed text while it stands for `value`, so that "-" or "1.0" can be completed.
export function Field({ label, value, set, parse = (text) => text, format = String, ...attributes }) {
  const typed = useRef();
  const edit = ({ target: { value: text } }) => {
    typed.current = { text, value: text === "" ? undefined : parse(text) };
    set(typed.current.value);
  };
  let text = value == null ? "" : format(value);
  if (typed.current && typed.current.value === (value ?? undefined)) text = typed.current.text;
  return html`<label>${label}<input value=${text} onInput=${edit} ...${attributes} /></label>`;
}

export const NumberField = (props) =>
  html`<${Field} type="number" step="any" parse=${Number} ...${props} />`;

export const DurationField = (props) =>
  html`<${Field} pattern="[0-9]+[smhd]" title="A number and a unit, such as 36h or 7d" ...${props} />`;

// `options` is a list of [value, text]. A value that is not among them is added.
export function Choice({ label, value, options, disabled, set }) {
  const all = options.some(([option]) => option === value) ? options : [[value, String(value)], ...options];
  return html`<label>${label}
    <select value=${value} disabled=${disabled} onInput=${({ target }) => set(all[target.selectedIndex][0])}>
      ${all.map(([option, text]) => html`<option key=${option} value=${option}>${text}</option>`)}
    </select>
  </label>`;
}

export const SmallButton = ({ click, children, ...attributes }) =>
  html`<button type="button" class="quiet small" onClick=${click} ...${attributes}>${children}</button>`;

// Lists the options that have no control.
export function Kept({ options }) {
  const text = optionWords(options);
  return text && html`<p class="note">Kept as is: ${text}.</p>`;
}

// Returns the functions that change one item of a list and that remove it. An empty list is omitted.
export const editing = (items, index, set) => ({
  change: (changes) => set(items.with(index, { ...items[index], ...changes })),
  remove: () => set(items.length > 1 ? items.toSpliced(index, 1) : undefined),
});
