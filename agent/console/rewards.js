// Bands and groups in final standings: table columns, and one player's certified result.
import { get, pathOf, usePolled } from "./api.js";
import { html } from "./html.js";
import { ProblemBox } from "./parts.js";
import { number, scoreText } from "./words.js";

const EVERY_MS = 10_000;

const rankText = ({ rank, total, band }) =>
  `${number(rank)} of ${number(total)}${band ? ` (${band})` : ""}`;

// The headers and cells that a table of these rows needs. `select` opens a certified group.
export function rewardColumns(entries, select) {
  const hasBands = entries.some((row) => row.band !== undefined);
  const groupings = [...new Set(entries.flatMap((row) => Object.keys(row.groups ?? {})))].sort();
  const place = ({ groups }, name) => {
    if (!Object.hasOwn(groups, name)) return "";
    const { group } = groups[name];
    return html`<button class="quiet" onClick=${() => select(group)}>
      <bdi>${group.slice(name.length + 1)}</bdi></button> ${rankText(groups[name])}`;
  };
  return {
    headers: [...(hasBands ? ["band"] : []), ...groupings].map((name) => html`<th scope="col">${name}</th>`),
    cells: (row) => [
      hasBands && html`<td><bdi>${row.band}</bdi></td>`,
      groupings.map((name) => html`<td>${place(row, name)}</td>`),
    ],
  };
}

export function CertifiedResult({ board, window, member }) {
  const path = pathOf("boards", board, "windows", window, "final", member);
  const { data: result, problem } = usePolled(() => get(path), EVERY_MS, path);
  if (problem || !result) return html`<${ProblemBox} problem=${problem} />`;
  return html`<article>
    <h2><bdi>${member}</bdi>: certified rank ${rankText(result)}</h2>
    <p>Score ${scoreText(result.score)}.${result.banned && " This player is banned now."}</p>
    <ul>${Object.values(result.groups ?? {}).map((place) => html`
      <li key=${place.group}><bdi>${place.group}</bdi>: ${rankText(place)}</li>`)}
    </ul>
  </article>`;
}
