// One player: ranks on all boards, past results, score breakdowns, bans and results.
import { call, get, pathOf, useChange, usePolled } from "./api.js";
import { allBoards } from "./boards.js";
import { Breakdown } from "./breakdown.js";
import { Correction } from "./correction.js";
import { MemberDisqualifications } from "./disqualification.js";
import { Erased, Erasure } from "./erasure.js";
import { html, useRef, useState } from "./html.js";
import { MemberTiers } from "./league.js";
import { MergeNotice } from "./merges.js";
import { Card, PlayerLink, PlayerSearch, ProblemBox, Reason, Time } from "./parts.js";
import { PastResults, usePast } from "./past.js";
import { Places, loadAllPlaces } from "./places.js";
import { DisplayName, ProfileForm, useProfile } from "./profile.js";
import { boardFinder, coversFamily, isFamily, nounOf, playerLink, plural, scoreText } from "./words.js";

const EVERY_MS = 10_000;
const HISTORIES_MAX = 20; // boards whose bans are looked up, those that were lifted among them
const OTHERS_MAX = 100; // boards without a rank that are listed
const LISTED = 100; // bans, and results
const DAY_MS = 86_400_000;
const BY_ID = "Search is by exact, case-sensitive ID, not by display name.";

export function Player({ name, caller }) {
  const isAdmin = caller.scopes.includes("admin");
  const find = (player) => {
    location.hash = playerLink(player);
  };
  return html`
    <${PlayerSearch} label="Player ID" name=${name} find=${find} />
    ${!name && html`<p class="note">${BY_ID}</p>`}
    ${name && html`<${Profile} name=${name} isAdmin=${isAdmin} boardsOf=${caller.boards}
      mayWrite=${caller.scopes.includes("write")} />`}
    ${!name && isAdmin && html`<${Banned} />`}`;
}

// Returns a test for boards, bans and disqualifications: an item with a player's ID is not that player.
function ofPlayers(boards) {
  const findBoard = boardFinder(boards);
  return ({ board }) => findBoard(board)?.definition.members !== "items";
}

// The bans of players, or those of an item `board`.
export function Banned({ board }) {
  const load = async () => {
    const page = await get(`v1/bans?${new URLSearchParams({ limit: LISTED, ...(board && { board }) })}`);
    return board ? page : { ...page, bans: page.bans.filter(ofPlayers(await allBoards())) };
  };
  const { data, problem } = usePolled(load, EVERY_MS);
  if (!data) return html`<${ProblemBox} problem=${problem} />`;
  return html`<${ProblemBox} problem=${problem} />
    <article>
      <h2>Banned ${board ? "items" : "players"}</h2>
      <ul>${data.bans.map((ban) => html`<li key=${`${ban.member} ${ban.board}`}>
        <${PlayerLink} name=${ban.member} />: <${BanWords} ...${ban} /></li>`)}
      </ul>
      ${!data.bans.length && !data.next && html`<p>No active bans.</p>`}
      ${data.next && html`<p>List truncated. Use <code>tallyring bans</code> to see more.</p>`}
    </article>`;
}

function BanWords({ board, until, reason, by, at }) {
  return html`hidden on ${board ?? "all boards"}${" "}
    ${until ? html`until <${Time} at=${until} />` : "indefinitely"}
    ${reason && html`, reason: “<bdi>${reason}</bdi>”`}
    <small> (${by}, <${Time} at=${at} />)</small>`;
}

// What is known of a player. `position` is that of the console's own last change: the ranks
// include it.
async function loadProfile(member, isAdmin, position) {
  const all = await allBoards();
  const isOwn = ofPlayers(all);
  const findBoard = boardFinder(all);
  const families = all.filter((its) => isOwn(its) && isFamily(its.board));
  const ordinary = all.filter((its) => isOwn(its) && !isFamily(its.board));
  const places = await loadAllPlaces(member, ordinary, families, findBoard, position);
  const played = [...new Set(places.ranks.map((rank) => rank.board))].map(findBoard).filter((its) => its.family);
  const bans = isAdmin ? await loadBans(member, [...families, ...places.ranks], isOwn) : { standing: [], history: [] };
  return { boards: [...ordinary, ...played], families, places, bans, isOwn };
}

async function loadBans(member, likely, isOwn) {
  const standing = (await get(`v1/bans?member=${encodeURIComponent(member)}`)).bans.filter(isOwn);
  const boards = new Set([...standing, ...likely].map((its) => its.board));
  boards.delete(null);
  const looked = [null, ...boards].slice(0, HISTORIES_MAX);
  const bans = await Promise.all(looked.map((board) => get(banPath(board, member))));
  const history = bans
    .flatMap(({ board, history: changes }) => changes.map((change) => ({ ...change, board })))
    .sort((one, two) => Date.parse(two.at) - Date.parse(one.at));
  return { standing, history };
}

function banPath(board, member) {
  return board ? pathOf("boards", board, "bans", member) : pathOf("bans", member);
}

function Profile({ name, isAdmin, boardsOf, mayWrite }) {
  const position = useRef("");
  const load = () => loadProfile(name, isAdmin, position.current);
  const { data, problem, reload } = usePolled(load, EVERY_MS);
  const profile = useProfile(name, boardsOf === "*");
  const [erasure, setErasure] = useState(null); // the response, if it was erased from this page
  if (erasure || [problem, profile.problem].some((its) => its?.code === "member_erased")) {
    return html`<${Erased} name=${name} noun="player" response=${erasure} mayReadReceipt=${isAdmin && boardsOf === "*"} />`;
  }
  if (!data) return html`<${ProblemBox} problem=${problem} />`;
  // Every change that a part of this view makes goes through here.
  const change = async (method, path, body) => {
    const outcome = await (await call(method, path, body)).json();
    position.current = outcome.position;
    reload();
    return outcome;
  };
  return html`<${Overview} ...${data} name=${name} profile=${profile} problem=${problem} change=${change}
    erased=${setErasure} isAdmin=${isAdmin} boardsOf=${boardsOf} mayWrite=${mayWrite} />`;
}

function Overview({ name, boards, families, places, bans, isOwn, profile, problem, change, erased, isAdmin, boardsOf, mayWrite }) {
  const { ranks } = places;
  const isRanked = ({ board }) => ranks.some((rank) => rank.board === board);
  const ranked = boards.filter(isRanked);
  const others = boards.filter((board) => !isRanked(board));
  const nouns = new Set(ranked.map(nounOf));
  const [noun] = nouns.size === 1 ? nouns : ["player"];
  const isComplete = !places.problem && !places.isTruncated;
  const past = usePast(name, [...ranked, ...others]);
  const isUnseen = !ranks.length && !past.rows?.length && !profile.data && !bans.history.length;
  const row = (board) => html`<${Card} key=${board.board} title=${html`Details on <strong>${board.board}</strong>`}>
    <${Details} board=${board} name=${name} ranks=${ranks} change=${isAdmin && change} /><//>`;
  return html`
    <h1><bdi>${name}</bdi></h1>
    <${DisplayName} profile=${profile.data} />
    <${ProblemBox} problem=${problem ?? places.problem} />
    ${bans.standing.map((ban) => html`
      <${Standing} key=${ban.board ?? ""} ban=${ban} change=${change} />`)}
    <article>
      <h2>${ranked.length || !isComplete
        ? `Ranked on ${isComplete ? "" : "at least "}${plural(ranked.length, "board")}`
        : "Not ranked on any board"}</h2>
      ${places.problem && html`<p class="note">Some ranks could not be read.</p>`}
      ${places.isTruncated && html`<p class="note">There are too many boards to check them all.</p>`}
      ${isUnseen && html`<p class="note">${BY_ID}</p>`}
      ${ranks.length > 0 && html`<${Places} member=${name} rows=${ranks} />`}
    </article>
    ${isAdmin && html`<${MemberDisqualifications} member=${name} isOwn=${isOwn} />`}
    <${MemberTiers} member=${name} boards=${[...ranked, ...others]}
      played=${[...ranks, ...(past.rows ?? [])].map(({ board }) => board)} />
    <${PastResults} member=${name} past=${past} />
    ${ranked.map(row)}
    ${others.length > 0 && html`
      <${Card} key="others" title=${`Other boards (${others.length})`}>
        ${others.slice(0, OTHERS_MAX).map(row)}
      <//>`}
    ${mayWrite && profile.data !== undefined && html`<${Card} key="profile" title="Edit the profile">
      <${ProfileForm} member=${name} profile=${profile.data} change=${change} changed=${profile.reload} /><//>`}
    ${isAdmin && html`<${Card} key="ban" title=${`Ban this ${noun}`}>
      ${isUnseen && html`<p role="alert"><span class="tag warning">warning</span> No rank, recent result or profile
        ${" "}was found for this ID. Check its spelling: a ban applies to exactly this ID.</p>`}
      <${BanForm} name=${name} noun=${noun} boards=${[...families, ...boards]} everywhere=${boardsOf === "*"} change=${change} />
    <//>`}
    ${isAdmin && boardsOf === "*" && html`<${Card} key="erase" title=${`Erase this ${noun}`}>
      <${Erasure} name=${name} noun=${noun} erased=${erased} /><//>`}
    ${bans.history.length > 0 && html`<${History} history=${bans.history} />`}`;
}

export function Standing({ ban, change }) {
  const lift = useChange(() => change("DELETE", banPath(ban.board, ban.member)));
  return html`<article class="problem">
    <strong>Banned</strong>: <${BanWords} ...${ban} />
    <p><button class="quiet" aria-busy=${lift.busy} onClick=${() => lift.run()}>
      Lift this ban</button></p>
    <${ProblemBox} problem=${lift.problem} />
  </article>`;
}

// The choices for a ban: a board, and its family if the caller's token covers all of that.
export const withFamily = (board, caller) => [board, ...(coversFamily(caller, board.family) ? [{ board: board.family }] : [])];

export function BanForm({ name, noun, boards, everywhere, change }) {
  const [merged, setMerged] = useState(null); // as of the last ban
  const ban = useChange(async (form) => {
    const days = Number(form.days.value);
    const until = days ? Date.now() + days * DAY_MS : null;
    const outcome = await change("PUT", banPath(form.board.value, name), { reason: form.reason.value, until });
    setMerged(outcome.merged);
    form.reset();
  });
  const submit = (event) => {
    event.preventDefault();
    ban.run(event.target);
  };
  return html`
    <p>A banned ${noun} is hidden in every region. Scores are kept and reappear when the ban is
      lifted or expires.</p>
    <form onSubmit=${submit}>
      <div class="fields">
        <label>Board
          <select name="board">
            ${everywhere && html`<option value="">all boards</option>`}
            ${boards.map(({ board }) => html`<option key=${board}>${board}</option>`)}
          </select>
        </label>
        <label>Duration
          <select name="days">
            <option value="0">until lifted</option>
            <option value="1">1 day</option>
            <option value="7">7 days</option>
            <option value="30">30 days</option>
          </select>
        </label>
      </div>
      <label>Reason (shown to operators) <input name="reason" maxlength="500" required /></label>
      <button class="danger" aria-busy=${ban.busy}>Ban <bdi>${name}</bdi></button>
    </form>
    <${MergeNotice} merged=${merged} verb="Ban" />
    <${ProblemBox} problem=${ban.problem} />`;
}

function History({ history }) {
  return html`<article>
    <h2>History</h2>
    <ul>${history.map(({ board, at, banned, by, reason }) => html`<li key=${`${board} ${at}`}>
      <${Time} at=${at} />: ${banned ? "banned on" : "unbanned on"}${" "}
      ${board ?? "all boards"} by ${by}<${Reason} text=${reason} /></li>`)}
    </ul>
  </article>`;
}

export function Details({ board, name, ranks, change }) {
  const keepsResults = board.definition.results === "keep";
  return html`
    <${Breakdown} board=${board} member=${name} ranks=${ranks} />
    ${keepsResults && html`<${Results} board=${board.board} name=${name} change=${change} />`}
    ${change && html`<${Correction} board=${board} name=${name} change=${change} />`}`;
}

function Results({ board, name, change }) {
  const path = pathOf("boards", board, "results", name);
  const { data, problem, reload } = usePolled(() => get(`${path}?limit=${LISTED}`), EVERY_MS);
  const retraction = useChange(async (key) => {
    await change("DELETE", `${path}/${encodeURIComponent(key)}`);
    reload();
  });
  if (!data) return html`<${ProblemBox} problem=${problem} />`;
  return html`
    <h3>Results</h3>
    <${ProblemBox} problem=${retraction.problem ?? problem} />
    <div class="wide"><table>
      <thead><tr>
        <th scope="col">result</th><th scope="col">score</th><th scope="col">time</th><td></td>
      </tr></thead>
      <tbody>${data.results.map(({ key, score, at, retracted }, index) => html`<tr key=${key || index}>
        <th scope="row"><bdi>${key || index + 1}</bdi></th>
        <td>${scoreText(score)}</td>
        <td><${Time} at=${at} /></td>
        <td>${retracted && "retracted"}
          ${!retracted && key && change && html`<${TakeBack} take=${() => retraction.run(key)} />`}</td>
      </tr>`)}</tbody>
    </table></div>
    ${data.next && html`<p>List truncated. Use <code>tallyring results</code> to see more.</p>`}`;
}

// Asks once more, as nobody can undo it.
function TakeBack({ take }) {
  const [asked, ask] = useState(false);
  return asked
    ? html`<button class="danger" onClick=${take}>Retract permanently</button>`
    : html`<button class="quiet" onClick=${() => ask(true)}>Retract</button>`;
}
