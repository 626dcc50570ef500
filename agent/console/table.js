// The table of ranked members, and its cells: scores, bands and places in groups.
import { html } from "./html.js";
import { PlayerLink, Table, Time } from "./parts.js";
import { groupWords, number, scoreText } from "./words.js";

const CLAMPED = "Redis cannot store a score beyond this limit, so the true score and the order of"
  + " clamped rows are unknown. Widen the board's score range.";

// An erased member's row in final standings has no ID.
export const rowKey = (row) => row.member ?? row.member_digest;

export function Score({ row: { score, clamped } }) {
  if (!clamped) return scoreText(score);
  const bound = typeof score === "number" && (score < 0 ? "≤ " : "≥ ");
  return html`${bound}${scoreText(score)} <span class="tag warning" title=${CLAMPED}>clamped</span>`;
}

export const ClampedNote = ({ rows }) =>
  rows.some((row) => row.clamped) && html`<p class="note">${CLAMPED}</p>`;

export const Band = ({ name }) => name && html`<bdi class="tag">${name}</bdi>`;

// In a league: the move after a certified window, or the one if an open window ended now.
const Move = ({ move }) => move
  && html` <span class=${move === "up" ? "tag" : "tag warning"}>${move === "up" ? "↑" : "↓"} ${move}</span>`;

// The change since `compared_rank`, if the row has one.
function Arrow({ row: { rank, compared_rank: before } }) {
  if (before === null) return html` <small class="muted">new</small>`;
  if (before === undefined || before === rank) return "";
  const [direction, sign] = before > rank ? ["up", "▲"] : ["down", "▼"];
  const places = number(Math.abs(before - rank));
  return html` <span class="arrow ${direction}" role="img" aria-label="${direction} ${places}">${sign}${places}</span>`;
}

export const Uncertain = ({ row }) =>
  row.rank_uncertain && html` <span class="tag warning">rank uncertain</span>`;

export const Rank = ({ place: { rank, total } }) =>
  html`<b>${number(rank)}</b> <span class="muted">of ${number(total)}</span>`;

// Certified rows keep a member that was banned or disqualified later, until a revision.
export const Excluded = ({ row }) => row.banned && html` <span class="tag warning">banned or disqualified</span>`;

// A group's name. The title has its full ID, which the API and the command line need.
const GroupName = ({ group }) => html`<bdi title=${group}>${groupWords(group)}</bdi>`;

// The end of a heading that is about one group, such as " in country DE".
export const InGroup = ({ group }) => group && html` in ${group.split(":")[0]} <${GroupName} group=${group} />`;

// A member's rank and band in one group.
export function GroupPlace({ place, href }) {
  const name = html`<${GroupName} group=${place.group} />`;
  return html`<span class="place">${href ? html`<a href=${href}>${name}</a>` : name}${" · "}
    <${Rank} place=${place} /> <${Band} name=${place.band} /><${Move} move=${place.move} /></span>`;
}

// `marked` is the highlighted row. `groupLink` returns the URL of a group in certified rows.
// `extra` is the last column, as [title, function of a row, kind].
export function Ranks({ entries, noun, marked, groupLink, extra, compared }) {
  if (!entries.length) return html`<p>No scores in this window yet.</p>`;
  const groupings = [...new Set(entries.flatMap((row) => Object.keys(row.groups ?? {})))].sort();
  const member = (row) => html`
    ${row.member === null ? "erased" : html`<${PlayerLink} name=${row.member} profile=${row.profile} />`}
    <${Arrow} row=${row} /><${Excluded} row=${row} />${row.jump && !row.banned && html` <span class="tag warning">jump</span>`}`;
  const place = (name) => ({ groups = {} }) => Object.hasOwn(groups, name)
    && html`<${GroupPlace} place=${groups[name]} href=${groupLink(groups[name].group)} />`;
  const columns = [
    ["rank", (row) => html`${number(row.rank)}<${Uncertain} row=${row} />`, "narrow"],
    [noun, member, "name"],
    [noun === "counter" ? "value" : "score", (row) => html`<${Score} row=${row} />`, "number"],
    entries.some((row) => row.move !== undefined) && ["move", (row) => html`<${Move} move=${row.move} />`],
    entries.some((row) => row.band !== undefined) && ["band", (row) => html`<${Band} name=${row.band} />`],
    ...groupings.map((name) => [name, place(name), "detail"]),
    entries.some((row) => row.reached_at)
      && ["reached", (row) => html`<${Time} at=${row.reached_at} />`, "optional"],
    extra,
  ];
  return html`
    <${Table} columns=${columns} rows=${entries} marked=${marked} keyOf=${rowKey} stacks />
    <${ClampedNote} rows=${entries} />
    ${compared?.state === "late"
      && html`<p class="note">Today's rank changes count from <${Time} at=${compared.taken_at} />.</p>`}`;
}
