// The winners of a certified window, with the reasons to look at them before paying.
import { get, pathOf, usePolled } from "./api.js";
import { html } from "./html.js";
import { MergeTag, mayHaveMoved } from "./merges.js";
import { PlayerLink } from "./parts.js";
import { rowKey } from "./table.js";
import { number, scoreText } from "./words.js";

const REVIEWED_MAX = 1_000; // as for jumps
const SHOWN_MAX = 5;
const everyMs = (page) => (page ? 60_000 : 10_000);

export const prizesOf = (result) => (result ? [result, ...Object.values(result.groups ?? {})] : [])
  .flatMap(({ band, move }) => [band, move === "up" && "promotion"]).filter(Boolean);

export const isFlagged = (row) => Boolean(row.flag) || mayHaveMoved(row.merged);

// The rows with a prize, or else the first three, each with `merged`.
async function loadWinners(url) {
  const { entries } = await get(`${url}&limit=${REVIEWED_MAX}&profiles=true`);
  const prized = entries.filter((row) => prizesOf(row).length);
  const winners = prized.length ? prized : entries.slice(0, 3);
  if (!winners.length) return [];
  try {
    const searched = await get(`${url}&limit=${entries.indexOf(winners.at(-1)) + 1}&merges=true`);
    const merges = new Map(searched.entries.map((row) => [row.member, row.merged]));
    return winners.map((row) => ({ ...row, merged: merges.get(row.member) }));
  } catch { // an overloaded agent, which must not block the review
    return winners.map((row) => ({ ...row, merged: "unknown" }));
  }
}

// The winners of a held window, each with its `flag`. `page` has the version.
export function useWinners({ board, window }, page, jumps, stamp) {
  const query = new URLSearchParams({ version: page?.certificate.version });
  const url = `${pathOf("boards", board, "windows", window, "final")}?${query}`;
  const load = async () => (page?.held ? loadWinners(url) : null);
  const { data, problem } = usePolled(load, everyMs, `${url} ${page?.held} ${page?.needs_revision} ${stamp}`);
  if (!data) return { problem };
  const flags = new Map(jumps?.map((row) => [row.member, row.new ? "new" : "jump"]));
  return { problem, rows: data.map((row) => ({ ...row, flag: row.banned ? "banned" : flags.get(row.member) })) };
}

// The best winners, and the best flagged ones below them.
export function Winners({ rows }) {
  const flagged = rows.slice(SHOWN_MAX).filter(isFlagged);
  const shown = [...rows.slice(0, SHOWN_MAX), ...flagged.slice(0, SHOWN_MAX)];
  return html`
    <ol aria-label="Winners">${shown.map((row) => html`<li key=${rowKey(row)} value=${row.rank}>
      ${row.member === null ? "erased" : html`<${PlayerLink} name=${row.member} profile=${row.profile} />`}
      ${": "}<bdi>${[scoreText(row.score), ...prizesOf(row)].join(", ")}</bdi>
      ${row.flag && html` <span class="tag warning">${row.flag}</span>`}<${MergeTag} merged=${row.merged} /></li>`)}
    </ol>
    ${shown.some((row) => row.merged) && html`<p class="note">A merged winner has a second ID, as a guest or as a user.
      ${" "}A ban or disqualification of that ID does not apply here.</p>`}
    ${rows.length > shown.length && html`<p class="note">And ${number(rows.length - shown.length)} more
      ${" "}in the top ${number(REVIEWED_MAX)}, ${number(flagged.slice(SHOWN_MAX).length)} of them flagged.</p>`}`;
}
