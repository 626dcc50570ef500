// One board: a window's top as it changes, a page around a player, finals, and the definition.
import { Problem, call, get, pathOf, useChange, usePolled } from "./api.js";
import { DefinitionForm } from "./definition.js";
import { Friends } from "./friends.js";
import { GroupPicker, groupQuery } from "./groups.js";
import { html, useEffect, useState } from "./html.js";
import { CsvDownload, Pager, save } from "./paging.js";
import { Card, ForGood, PlayerLink, PlayerSearch, ProblemBox, Time } from "./parts.js";
import { CertifiedResult, rewardColumns } from "./rewards.js";
import { boardLink, definitionWords, number, plural, scoreText, span, windowWords } from "./words.js";

const EVERY_MS = 10_000;
const CONNECT_AGAIN_MS = 2_000;
const ALIVE_MS = 3_000; // a stream also says nothing while the agent hangs: so it is asked
const EXPORT_MS = 600_000;
const TOP = 25;
const AROUND = 5; // on each side of a player

async function loadBoard(name) {
  const [response, listed] = await Promise.all([
    call("GET", pathOf("boards", name)),
    get(`${pathOf("boards", name, "windows")}?limit=1000`),
  ]);
  const board = await response.json();
  const computed = board.windows.filter((its) => its.name.startsWith("last:")); // not listed
  const windows = [...listed.windows, ...computed];
  return { board, tag: response.headers.get("ETag"), windows };
}

// Between occurrences of a season no window is open, so the latest one with scores is shown.
function selected(requested, { windows: [first] }, listed) {
  const isOccurrence = ({ window }) => `${window}:`.startsWith(`${first.name}:`);
  return requested ?? first.window ?? listed.find(isOccurrence)?.window ?? first.name;
}

export function Board({ name, options, caller }) {
  const { data, problem, reload } = usePolled(() => loadBoard(name), EVERY_MS, name);
  const [member, setMember] = useState("");
  const [picked, setGroup] = useState("");
  if (!data) return html`<h1>${name}</h1><${ProblemBox} problem=${problem} />`;
  const { board, tag, windows } = data;
  const chosen = selected(options.get("window"), board, windows);
  const { closes_at: closesAt, state, final } = windows.find((its) => its.window === chosen) ?? {};
  const choose = (event) => {
    location.hash = boardLink(name, event.target.value);
  };
  const groupings = board.definition.groups ?? [];
  const choice = groupings.some((its) => its.name === picked.split(":")[0]) ? picked : "";
  const group = member || choice.includes(":") ? choice : ""; // a page needs a value
  let View = final ? Final : Current;
  if (member) View = final ? CertifiedResult : Around;
  return html`
    <p><a href="#/boards">← all boards</a></p>
    <h1>${name}</h1>
    <p>${definitionWords(board.definition)}</p>
    ${problem?.code !== "unreachable" && html`<${ProblemBox} problem=${problem} />`}
    <div class="fields">
      <label>Window
        <select value=${chosen} onChange=${choose}>${windows.map(({ window }) => html`
          <option key=${window} value=${window}>${windowWords(window)}</option>`)}
        </select>
      </label>
      ${groupings.length > 0 && html`<${GroupPicker} board=${name} window=${chosen}
        groupings=${groupings} group=${choice} choose=${setGroup} />`}
      <${PlayerSearch} label="Player on this board" name=${member} find=${setMember} />
    </div>
    ${state === "open" && closesAt && html`<p>Open for entries until <${Time} at=${closesAt} />.</p>`}
    ${board.windows.filter((its) => !its.window && its.next_reset).map((its) => html`
      <p key=${its.name}>The next ${windowWords(its.name)} opens at <${Time} at=${its.next_reset} />.</p>`)}
    <${View} key=${`${chosen} ${member} ${group}`} board=${name} window=${chosen} member=${member}
      group=${group} definition=${board.definition} />
    ${member && html`<button class="quiet" onClick=${() => setMember("")}>← top ranks</button>`}
    <${Card} title="Compare friends">
      <${Friends} key=${chosen} board=${name} window=${chosen} Table=${Ranks} /><//>
    ${caller.scopes.includes("admin") && html`
      <${Card} title="Change or reset this board">
        <${DefinitionForm} key=${tag} board=${board} tag=${tag} changed=${reload} /><//>
      <${Card} title="Retire this board">
        <${Retirement} key=${tag} board=${board} tag=${tag} /><//>`}`;
}

function Retirement({ board: { board, windows }, tag }) {
  const look = async () => {
    const open = windows.filter((its) => its.window); // not a season to come
    const pages = await Promise.all(open.map(({ window }) =>
      get(`${pathOf("boards", board, "entries")}?limit=1&window=${encodeURIComponent(window)}`)));
    return [
      ...pages.map(({ total, window }) =>
        `the ranks of ${plural(total, "player")}, ${windowWords(window)}`),
      "future writes, which are rejected; redefining the board starts it empty",
    ];
  };
  const retire = async () => {
    await call("DELETE", pathOf("boards", board), undefined, { "If-Match": tag });
    location.hash = "#/boards";
  };
  return html`<p>A retired board serves no ranks and rejects entries. Final standings are kept.</p>
    <${ForGood} button=${`Retire ${board}`} look=${look} change=${retire} />`;
}

// The top as the agent's live stream tells it. EventSource can't send a token, so the stream has a
// URL that opens it once: each connection asks for a new one. `oldSince`: when it stopped to tell.
function useTop(board, window, group) {
  const [state, setState] = useState({});
  useEffect(() => {
    const options = `profiles=true&limit=${TOP}&window=${encodeURIComponent(window)}${groupQuery(group)}`;
    let stream, timer, over;
    const stopped = (problem) =>
      setState(({ page, oldSince = Date.now() }) => ({ page, oldSince, problem }));
    const close = () => {
      stream?.close();
      stream = null;
      clearTimeout(timer);
    };
    const fail = (problem) => {
      close();
      if (over) return;
      stopped(problem);
      timer = setTimeout(open, CONNECT_AGAIN_MS);
    };
    const ask = () => stream && call("GET", "v1/token", undefined, {}, ALIVE_MS).catch(fail);
    const open = async () => {
      close();
      if (document.hidden) return;
      try {
        const path = `${pathOf("boards", board, "live")}?${options}`;
        const made = await call("POST", path, undefined, {}, ALIVE_MS);
        const { url } = await made.json();
        if (over || document.hidden || stream) return;
        stream = new EventSource(url.slice(1)); // relative
      } catch (problem) {
        fail(problem);
        return;
      }
      stream.addEventListener("top", ({ data }) => setState({ page: JSON.parse(data) }));
      stream.addEventListener("stale", ({ data }) => stopped(new Problem(JSON.parse(data))));
      stream.onerror = () => fail();
    };
    document.addEventListener("visibilitychange", open);
    open();
    const asking = setInterval(ask, ALIVE_MS);
    return () => {
      over = true;
      clearInterval(asking);
      close();
      document.removeEventListener("visibilitychange", open);
    };
  }, [board, window, group]);
  return state;
}

const fileName = (board, window, type) => `${board}-${window.replaceAll(":", "-")}.${type}`;

// The first page is live; later pages are polled.
function Current({ board, window, group, definition }) {
  const [trail, setTrail] = useState([]);
  const url = `${pathOf("boards", board, "entries")}?profiles=true&window=${encodeURIComponent(window)}${groupQuery(group)}`;
  const pager = (page) => html`<${Pager} page=${page} trail=${trail} setTrail=${setTrail} />`;
  return html`
    ${trail.length
      ? html`<${LaterPage} url=${`${url}&limit=${TOP}&${trail.at(-1)}`} pager=${pager} />`
      : html`<${Top} board=${board} window=${window} group=${group} pager=${pager} />`}
    <${CsvDownload} url=${url} file=${fileName(board, window, "csv")} definition=${definition} />`;
}

function LaterPage({ url, pager }) {
  const { data: page, problem } = usePolled(() => get(url), EVERY_MS, url);
  return html`
    <${ProblemBox} problem=${problem} />
    <article>
      ${page && html`<h2>${plural(page.total, "player")}</h2><${Ranks} entries=${page.entries} />`}
      ${pager(page)}
    </article>`;
}

function Top({ board, window, group, pager }) {
  const { page, oldSince, problem } = useTop(board, window, group);
  if (!page) return html`<${ProblemBox} problem=${problem} />`;
  return html`
    <${ProblemBox} problem=${problem} />
    <article>
      <h2>Top of ${plural(page.total, "player")} ${oldSince
        ? html`<small>last updated ${span(Date.now() - oldSince)} ago</small>`
        : html`<small class="live">live</small>`}</h2>
      <${Ranks} entries=${page.entries} />
      ${pager(page)}
    </article>`;
}

function Around({ board, window, group, member }) {
  const options = `profiles=true&neighbors=${AROUND}&window=${encodeURIComponent(window)}${groupQuery(group)}`;
  const load = () => get(`${pathOf("boards", board, "entries", member)}?${options}`);
  const { data: found, problem } = usePolled(load, EVERY_MS);
  if (!found) return html`<${ProblemBox} problem=${problem} />`;
  const entries = [...found.neighbors, found].sort((one, two) => one.rank - two.rank);
  return html`
    <${ProblemBox} problem=${problem} />
    <article>
      <h2><bdi>${member}</bdi>: ${number(found.rank)} of ${number(found.total)}
        ${found.group && html` in <bdi>${found.group}</bdi>`}</h2>
      <${Ranks} entries=${entries} member=${member} />
    </article>`;
}

function Ranks({ entries, member, selectGroup }) {
  if (!entries.length) return html`<p>No scores in this window yet.</p>`;
  const rewards = rewardColumns(entries, selectGroup);
  return html`<div class="wide"><table>
    <thead><tr>
      <th scope="col">rank</th><th scope="col">player</th><th scope="col">score</th>
      ${rewards.headers}<th scope="col">reached</th>
    </tr></thead>
    <tbody>${entries.map((its) => html`
      <tr key=${its.member ?? its.member_digest} aria-current=${its.member === member || undefined}>
        <td>${number(its.rank)}</td>
        <th scope="row">
          ${its.member === null ? "erased" : html`<${PlayerLink} name=${its.member} profile=${its.profile} />`}
          ${its.banned && " (banned now)"}</th>
        <td>${scoreText(its.score)}</td>
        ${rewards.cells(its)}
        <td><${Time} at=${its.reached_at} /></td>
      </tr>`)}
    </tbody>
  </table></div>`;
}

function Final({ board, window, group: picked, definition }) {
  const [trail, setTrail] = useState([]);
  const path = pathOf("boards", board, "windows", window, "final");
  const [group, setGroup] = useState(picked);
  const selectGroup = (chosen) => {
    setTrail([]);
    setGroup(chosen);
  };
  const within = groupQuery(group);
  const url = `${path}?profiles=true&limit=${TOP}${within}&${trail.at(-1) ?? "offset=0"}`;
  const load = () => Promise.all([get(url), get("v1/ring/keys")]);
  const { data, problem } = usePolled(load, EVERY_MS, url);
  const file = fileName(board, window, "jsonl");
  const download = useChange(async () => {
    const lines = await call("GET", `${path}?format=jsonl`, undefined, {}, EXPORT_MS);
    save(await lines.blob(), file);
  });
  if (!data) return html`<${ProblemBox} problem=${problem} />`;
  const [{ certificate, entries, late, total }, { keys }] = data;
  const { agents, hash, mode, without } = certificate;
  const agreed = Array.isArray(agents) ? agents.join(", ") : plural(agents, "agent");
  const excluded = without.length > 0 ? ` without ${without.join(", ")}` : "";
  const when = mode === "deadline" ? " after the deadline" : "";
  return html`<article>
    <h2>Final standings of ${plural(total, "player")}</h2>
    <p>Certified by ${agreed}${excluded}${when}.
      These standings are frozen and identical in every region.
      ${late > 0 && ` ${plural(late, "score")} changed after certification.`}</p>
    ${group && html`<p>In <bdi>${group}</bdi>${" "}
      <button class="quiet" onClick=${() => selectGroup("")}>Show all players</button></p>`}
    <${Ranks} entries=${entries} selectGroup=${selectGroup} />
    <${Pager} page=${data[0]} trail=${trail} setTrail=${setTrail} />
    <${CsvDownload} url=${`${path}?profiles=true&version=${certificate.version}${within}`}
      file=${fileName(board, window, "csv")} definition=${definition} />${" "}
    <button aria-busy=${download.busy} onClick=${() => download.run()}>Download export</button>
    <${ProblemBox} problem=${download.problem ?? problem} />
    <details>
      <summary>Verify the signature</summary>
      <pre><code>tallyring final verify ${file} --key ${keys[0].public_key}</code></pre>
      <p>Hash: <code>${hash}</code></p>
    </details>
  </article>`;
}
