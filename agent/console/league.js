// Leagues: the divisions and moves of a league's tiers in one window, and a member's tier in each league.
import { get, pathOf, usePolled } from "./api.js";
import { html } from "./html.js";
import { ProblemBox, Table } from "./parts.js";
import { boardLink, isWindowOf, leagueWindow, number, windowWords } from "./words.js";

const EVERY_MS = 60_000;
const PAGE = 1_000;
const PAGES_MAX = 100;
const LEAGUES_MAX = 20; // in which a member is looked up
const SOURCES = { result: "a certified result", administrator: "an administrator", default: "default" };

export const leaguesOf = ({ groups = [] }) => groups.filter((grouping) => grouping.tiers);

async function loadTiers(board, league, window) {
  const tiers = league.tiers.map(({ name, size = league.size }) => ({ name, size, members: 0, divisions: 0, up: 0, down: 0 })).reverse();
  let page;
  for (let count = 0; count < PAGES_MAX && page?.next !== null; count += 1) {
    const query = new URLSearchParams({ window: page?.window ?? window, limit: PAGE, ...(page && { cursor: page.next }) });
    page = await get(`${pathOf("boards", board, "groups", league.name)}?${query}`);
    for (const { group, size, tier: name, up, down } of page.groups) {
      const tier = tiers.find((its) => its.name === name);
      if (!tier) continue; // removed from the definition
      tier.first ??= group;
      tier.members += size;
      tier.divisions += 1;
      tier.up += up;
      tier.down += down;
    }
  }
  return { tiers, window: page.window, isTruncated: page.next !== null };
}

// Shows the selected window if the league is played in it, and otherwise the league's current one.
export function Tiers({ view: { board, definition, window: selected, noun }, league }) {
  const name = leagueWindow(definition, league);
  const window = isWindowOf(selected, name) ? selected : name;
  const { data, problem } = usePolled(() => loadTiers(board, league, window), EVERY_MS, JSON.stringify([window, league]));
  if (!data) return html`<${ProblemBox} problem=${problem} />`;
  const tier = (row) => (row.first
    ? html`<a href=${boardLink(board, { window: data.window, group: row.first })}><bdi>${row.name}</bdi></a>`
    : html`<bdi>${row.name}</bdi>`);
  const columns = [
    ["tier", tier, "name"],
    [`${noun}s`, (row) => number(row.members), "number"],
    ["divisions", (row) => number(row.divisions), "number"],
    ["size", (row) => (row.size === "all" ? "all" : number(row.size)), "number optional"],
    ["going up", (row) => number(row.up), "number"],
    ["going down", (row) => number(row.down), "number"],
  ];
  return html`
    <${ProblemBox} problem=${problem} />
    <${Table} columns=${columns} rows=${data.tiers} keyOf=${(row) => row.name} />
    <p class="note">Seated ${noun}s in ${windowWords(data.window)}. Moves are totals over all divisions; ties and a minimum score can change them.
      ${data.isTruncated && ` Only the first ${number(PAGE * PAGES_MAX)} divisions were counted.`}</p>`;
}

// The API gives any ID the first tier, so that one is shown only on the boards in `played`.
export function MemberTiers({ member, boards, played }) {
  const leagues = boards.flatMap(({ board, definition }) => leaguesOf(definition).map(({ name }) => [board, name]));
  const checked = leagues.slice(0, LEAGUES_MAX);
  const load = () => Promise.all(checked.map(([board, name]) => get(pathOf("boards", board, "groups", name, "tiers", member))));
  const { data = [], problem } = usePolled(load, EVERY_MS, checked.join());
  const rows = data.filter(({ board, source }) => source !== "default" || played.includes(board));
  const columns = [
    ["board", (row) => row.board, "name"],
    ["league", (row) => row.grouping],
    ["tier", (row) => html`<b><bdi>${row.tier}</bdi></b>
      ${row.pending && html` <span class="tag muted">awaiting an earlier result</span>`}`],
    ["set by", (row) => SOURCES[row.source], "detail"],
  ];
  return html`
    <${ProblemBox} problem=${problem} />
    ${rows.length > 0 && html`<article>
      <h2>Tiers</h2>
      <${Table} columns=${columns} rows=${rows} keyOf=${(row) => `${row.board} ${row.grouping}`} stacks />
      ${leagues.length > checked.length && html`<p class="note">Only ${LEAGUES_MAX} leagues were searched.</p>`}
    </article>`}`;
}
