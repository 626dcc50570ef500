// The review of certified windows: a window's state and next step, and the list of those that wait.
import { call, get, pathOf, useChange, usePolled } from "./api.js";
import { disqualificationPath } from "./disqualification.js";
import { SmallButton } from "./fields.js";
import { html, useEffect } from "./html.js";
import { PlayerLink, ProblemBox, Reason, Table, Time } from "./parts.js";
import { boardLink, plural, windowWords } from "./words.js";

const EVERY_MS = 10_000;
const jumpsEveryMs = (rows) => (rows ? 60_000 : EVERY_MS);
const everyMs = (page) => (page?.pending ? 1_000 : EVERY_MS);

// The window's sudden jumps as `data`, without new members.
export function useJumps({ board, window }, isNeeded, stamp) {
  const url = `${pathOf("boards", board, "jumps")}?${new URLSearchParams({ window, limit: 1000 })}`;
  const load = async () => (isNeeded ? (await get(url)).entries.filter((row) => !row.new) : []);
  return usePolled(load, jumpsEveryMs, `${url} ${isNeeded} ${stamp}`);
}

// `hash` is that of the rows on the page: no other version can be approved.
// `openJumps` and `openRevision` lead to those steps. `openRevision` is false without the permission.
export function Review({ view, hash, stamp, changed, reloadBoard, openJumps, openRevision, articleRef }) {
  const path = pathOf("boards", view.board, "windows", view.window);
  const { data: page, problem } = usePolled(() => get(`${path}/final?limit=1`), everyMs, `${path} ${stamp}`);
  const jumps = useJumps(view, Boolean(page?.held), stamp);
  const approve = useChange(async () => {
    try {
      await call("POST", `${path}/approve`, { hash: page.certificate.hash });
    } finally {
      changed();
    }
  });
  const isOutdated = Boolean(page) && page.certificate.hash !== hash;
  useEffect(() => {
    if (isOutdated) reloadBoard();
  }, [isOutdated]);
  const open = jumps.data?.filter((row) => !row.banned).length;
  const approval = (kind) => openRevision && html`<button class=${kind} aria-busy=${approve.busy}
    disabled=${approve.busy} onClick=${() => approve.run()}>Approve version ${page.certificate.version}</button>`;
  const revision = (kind) => openRevision && html`<button class=${kind} onClick=${openRevision}>Preview the revision</button>`;
  let [title, actions] = ["Released for payment", page?.late > 0 && revision("quiet")];
  if (!page) title = "Review";
  else if (page.pending || isOutdated) [title, actions] = ["Revision in progress", null];
  else if (page.needs_revision || page.conflict) [title, actions] = ["Revision needed", revision()];
  else if (page.held && open === undefined) [title, actions] = ["Looking for jumps", jumps.problem && approval("quiet")];
  else if (page.held && open) {
    title = `${plural(open, "jump")} to review`;
    actions = html`<button onClick=${openJumps}>Review jumps</button>${approval("quiet")}`;
  } else if (page.held) [title, actions] = ["Ready to approve", html`${approval()}${actions}`];
  return html`<article ref=${articleRef} aria-label="Review" aria-live="polite">
    <h2>${title} ${page?.held && html`<span class="tag warning">held</span>`}</h2>
    ${page && html`<p class="note"><${State} page=${page} noun=${view.noun} /></p>`}
    ${actions && html`<div class="buttons">${actions}</div>`}
    <${ProblemBox} problem=${approve.problem ?? (page?.held && jumps.problem)} />
    ${!page && problem && html`<p class="note">The state of the review is unknown.</p>`}
    ${openRevision && page?.history.length > 0 && html`<${Excluded} view=${view} stamp=${stamp}
      reinstated=${() => { changed(); openRevision(); }} />`}
  </article>`;
}

function State({ page: { held, late, needs_revision: needsRevision, release_at: releaseAt }, noun }) {
  const facts = `${needsRevision ? `A disqualified ${noun} still has a row. ` : ""}${late ? "A revision would include later changes. " : ""}`;
  if (!held) return `${facts}Payout jobs can read this window.`;
  return html`${facts}Payout jobs wait for an approval, which cannot be undone${releaseAt && !needsRevision
    && html`, or until <${Time} at=${releaseAt} />`}.`;
}

function Excluded({ view, stamp, reinstated }) {
  const url = `v1/disqualifications?${new URLSearchParams({ board: view.board, window: view.window, limit: 100 })}`;
  const load = async () => {
    let page = await get(url);
    const rows = page.disqualifications;
    while (page.next && rows.length < 100) {
      page = await get(`${url}&${new URLSearchParams({ cursor: page.next })}`);
      rows.push(...page.disqualifications);
    }
    return { rows, hasMore: Boolean(page.next) };
  };
  const { data, problem } = usePolled(load, EVERY_MS, `${url} ${stamp}`);
  const reinstate = useChange(async (member) => {
    await call("DELETE", disqualificationPath(view, member));
    reinstated();
  });
  return html`
    ${data?.rows.map(({ member, reason }) => html`<p key=${member} class="excluded">
      Excluded: <${PlayerLink} name=${member} /><${Reason} text=${reason} />${" "}
      <${SmallButton} aria-label=${`Reinstate ${member}`} click=${() => reinstate.run(member)}>Reinstate<//></p>`)}
    ${data?.hasMore && html`<p class="note">To list all, run <code>tallyring disqualifications</code>.</p>`}
    <${ProblemBox} problem=${reinstate.problem ?? problem} />`;
}

// Nothing is shown while no window waits. `generations` has the current one of each board.
export function Reviews({ board, generations }) {
  const { data, problem } = usePolled(() => get(`v1/finals/review?${new URLSearchParams(board ? { board } : {})}`), EVERY_MS, board);
  const rows = data?.windows.toSorted((one, two) => two.held - one.held) ?? [];
  const window = (row) => (row.generation === generations.get(row.board)
    ? html`<a href=${boardLink(row.board, { window: row.window })}>${windowWords(row.window)}</a>`
    : `${windowWords(row.window)} of generation ${row.generation}`);
  const status = (row) => html`${row.held && html`<span class="tag warning">held</span> `}
    ${row.needs_revision ? html`<span class="tag warning">revision needed</span>`
      : row.release_at && html`until <${Time} at=${row.release_at} />`}`;
  const columns = [["board", (row) => row.board, "name"], ["window", window], ["status", status, "block"]];
  return html`
    ${problem?.code !== "unreachable" && html`<${ProblemBox} problem=${problem} />`}
    ${rows.length > 0 && html`<article>
      <h2>${plural(rows.length, "window")} to review</h2>
      <${Table} columns=${columns} rows=${rows} keyOf=${(row) => `${row.board} ${row.generation} ${row.window}`} stacks />
    </article>`}`;
}
