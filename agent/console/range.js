// Selects a range of days, which is read like a window with the ID day:FIRST..LAST.
import { html } from "./html.js";

// Whether the board stores days, and its scores can be combined across them.
export function hasDayRanges({ rule, columns, windows }) {
  if (rule === "trend" || (rule === "sum" && columns)) return false;
  return windows.some(({ name }) => /^(day|last:\d+d)$/.test(name));
}

// The form has a button because a date input reports every keystroke, and each range costs a computation.
export function RangePicker({ window, choose }) {
  const [, first, last] = /^day:(.*)\.\.(.*)$/.exec(window) ?? [];
  const submit = (event) => {
    event.preventDefault();
    choose(`day:${event.target.first.value}..${event.target.last.value}`);
  };
  return html`<form class="range" onSubmit=${submit}>
    <label>First day <input name="first" type="date" defaultValue=${first} required /></label>
    <label>Last day <input name="last" type="date" defaultValue=${last} required /></label>
    <button class="quiet">Rank these days</button>
  </form>`;
}
