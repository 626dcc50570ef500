// Selects one group of a board's window.
import { get, pathOf, usePolled } from "./api.js";
import { html, useState } from "./html.js";
import { ProblemBox } from "./parts.js";
import { plural } from "./words.js";

const EVERY_MS = 10_000;
const PAGE = 200;

export const groupQuery = (group) => (group ? `&group=${encodeURIComponent(group)}` : "");

// `group` is empty for the whole board, a grouping's name, or NAME:VALUE.
export function GroupPicker({ board, window, groupings, group, choose }) {
  const [grouping] = group.split(":");
  return html`
    <label>Grouping
      <select value=${grouping} onChange=${(event) => choose(event.target.value)}>
        <option value="">none</option>
        ${groupings.map(({ name }) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
    </label>
    ${grouping && html`<${Values} key=${`${window} ${grouping}`} board=${board} window=${window}
      grouping=${grouping} group=${group} choose=${choose} />`}`;
}

function Values({ board, window, grouping, group, choose }) {
  const [cursor, setCursor] = useState("");
  const query = new URLSearchParams({ window, limit: PAGE, ...(cursor && { cursor }) });
  const url = `${pathOf("boards", board, "groups", grouping)}?${query}`;
  const { data, problem } = usePolled(() => get(url), EVERY_MS, url);
  const turn = (value) => {
    setCursor(value);
    choose(grouping);
  };
  return html`
    <label>Group
      <select value=${group} onChange=${(event) => choose(event.target.value)}>
        <option value=${grouping}>choose a group, or search a player</option>
        ${data?.groups.map((its) => html`
          <option key=${its.group} value=${its.group}>${its.value} (${plural(its.size, "player")})</option>`)}
      </select>
    </label>
    ${cursor && html`<button class="quiet" onClick=${() => turn("")}>First groups</button>`}
    ${data?.next && html`<button class="quiet" onClick=${() => turn(data.next)}>More groups</button>`}
    <${ProblemBox} problem=${problem} />`;
}
