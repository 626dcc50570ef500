// Selects one group of a board's window.
import { get, pathOf, usePolled } from "./api.js";
import { html, useState } from "./html.js";
import { ProblemBox } from "./parts.js";
import { groupWords, plural } from "./words.js";

const EVERY_MS = 10_000;
const PAGE = 200;

// `group` is empty for the whole board, a grouping's name, or NAME:VALUE.
export function GroupPicker({ view, groupings, group, isFinal, choose }) {
  const [grouping] = group.split(":");
  return html`
    <label>Grouping
      <select value=${grouping} onChange=${(event) => choose(event.target.value)}>
        <option value="">none</option>
        ${groupings.map(({ name }) => html`<option key=${name} value=${name}>${name}</option>`)}
      </select>
    </label>
    ${grouping && html`<${Values} key=${`${view.window} ${grouping}`} view=${view}
      grouping=${grouping} group=${group} isFinal=${isFinal} choose=${choose} />`}`;
}

// Groups are listed from Redis. Final standings outlive that list, and link to their groups instead.
function Values({ view: { board, window, noun }, grouping, group, isFinal, choose }) {
  const [cursor, setCursor] = useState("");
  const query = new URLSearchParams({ window, limit: PAGE, ...(cursor && { cursor }) });
  const url = `${pathOf("boards", board, "groups", grouping)}?${query}`;
  const { data, problem } = usePolled(() => get(url), EVERY_MS, url);
  const turn = (value) => {
    setCursor(value);
    choose(grouping);
  };
  const isUnlisted = group !== grouping && !data?.groups.some((its) => its.group === group);
  return html`
    <div>
      <label>Group
        <select value=${group} onChange=${(event) => choose(event.target.value)}>
          <option value=${grouping}>choose a group</option>
          ${isUnlisted && html`<option key=${group} value=${group}>${groupWords(group)}</option>`}
          ${data?.groups.map((its) => html`
            <option key=${its.group} value=${its.group}>${groupWords(its.group)} (${plural(its.size, noun)})</option>`)}
        </select>
      </label>
      ${(cursor || data?.next) && html`<div class="buttons">
        ${cursor && html`<button class="quiet small" onClick=${() => turn("")}>First groups</button>`}
        ${data?.next && html`<button class="quiet small" onClick=${() => turn(data.next)}>More groups</button>`}
      </div>`}
    </div>
    ${!isFinal && html`<${ProblemBox} problem=${problem} />`}`;
}
