// The review of certified windows: a window's state and next step, and the list of those that wait.
import { call, get, pathOf, useChange, usePolled } from "./api.js";
import { disqualificationPath } from "./disqualification.js";
import { SmallButton } from "./fields.js";
import { html, useEffect, useState } from "./html.js";
import { PlayerLink, ProblemBox, Reason, Table, Time } from "./parts.js";
import { Winners, isFlagged, useWinners } from "./winners.js";
import { boardLink, plural, windowWords } from "./words.js";

const EVERY_MS = 10_000;
const jumpsEveryMs = (rows) => (rows ? 60_000 : EVERY_MS);
const everyMs = (page) => (page?.pending ? 1_000 : EVERY_MS);
const reviewEveryMs = (review) => (["unchecked", "revising"].includes(review?.blocked_by) ? 1_000 : EVERY_MS);
export const listReviews = async (board) => (await get(`v1/finals/review?${new URLSearchParams(board ? { board } : {})}`)).windows;

// The window's sudden jumps as `data`, and together with its new members as `all`.
export function useJumps({ board, window }, isNeeded, stamp) {
  const url = `${pathOf("boards", board, "jumps")}?${new URLSearchParams({ window, limit: 1000 })}`;
  const load = async () => (isNeeded ? (await get(url)).entries : []);
  const { data, problem } = usePolled(load, jumpsEveryMs, `${url} ${isNeeded} ${stamp}`);
  return { data: data?.filter((row) => !row.new), all: data, problem };
}

// `hash` is that of the rows on the page: no other version can be approved.
// `openJumps` and `openRevision` lead to those steps. `openRevision` is false without the permission.
export function Review({ view, hash, stamp, changed, reloadBoard, openJumps, openRevision, articleRef }) {
  const path = pathOf("boards", view.board, "windows", view.window);
  const { data: page, problem } = usePolled(() => get(`${path}/final?limit=1`), everyMs, `${path} ${stamp}`);
  const jumps = useJumps(view, Boolean(page?.held), stamp);
  const winners = useWinners(view, page, jumps.all, stamp);
  const loadReview = async () => (await listReviews(view.board)).find((row) => row.hash === hash) ?? {};
  const { data: review, problem: reviewProblem } = usePolled(loadReview, reviewEveryMs, `${path} ${stamp} ${page?.needs_revision}`);
  const [confirming, setConfirming] = useState(null); // the hash to approve
  const [attempted, setAttempted] = useState(null); // the hash of the last approval
  const approve = useChange(async () => {
    setAttempted(confirming);
    try {
      await call("POST", `${path}/approve`, { hash: confirming });
    } finally {
      setConfirming(null);
      changed();
    }
  });
  const isOutdated = Boolean(page) && page.certificate.hash !== hash;
  useEffect(() => {
    if (isOutdated) reloadBoard();
  }, [isOutdated]);
  const open = jumps.data?.filter((row) => !row.banned).length;
  const flagged = winners.rows?.filter(isFlagged).length;
  const needsRevision = review?.needs_revision ?? page?.needs_revision;
  // A rejection is true only of the version that it was for, and until that is released.
  const rejection = page?.held && page.certificate.hash === attempted && !page.pending ? approve.problem : null;
  const approval = (kind) => openRevision && (confirming === hash
    ? html`<button key="cancel" class="quiet" onClick=${() => setConfirming(null)}>Cancel</button>
      <button key="confirm" class="danger" aria-busy=${approve.busy} disabled=${approve.busy}
        onClick=${() => approve.run()}>Confirm: pay these winners</button>`
    : html`<button class=${kind} onClick=${() => setConfirming(hash)}>Approve version ${page.certificate.version}</button>`);
  const revision = (kind) => openRevision && html`<button class=${kind} onClick=${openRevision}>Preview the revision</button>`;
  let [title, actions] = ["Released for payment", page?.late > 0 && revision("quiet")];
  if (!page) title = "Review";
  else if (page.pending || isOutdated) [title, actions] = ["Revision in progress", null];
  else if (needsRevision || page.conflict) {
    // A disqualified member without a prize blocks no approval.
    [title, actions] = ["Revision needed", html`${revision()}${page.held && review?.blocked_by === null && approval("quiet")}`];
  } else if (review?.blocked_by === "unrevisable") [title, actions] = ["Cannot be revised", html`<code>tallyring approve --as-is</code>`];
  else if (page.held && !(review && winners.rows)) [title, actions] = ["Checking the winners", null];
  else if (page.held && open === undefined) [title, actions] = ["Looking for jumps", jumps.problem && approval("quiet")];
  else if (page.held && (open || flagged)) {
    title = `${open ? plural(open, "jump") : plural(flagged, "flagged winner")} to review`;
    actions = html`${jumps.all.length > 0 && html`<button onClick=${openJumps}>Review jumps</button>`}${approval("quiet")}`;
  } else if (page.held && review.blocked_by) [title, actions] = ["Checking the winners", approval("quiet")];
  else if (page.held) [title, actions] = ["Ready to approve", html`${approval()}${actions}`];
  return html`<article ref=${articleRef} aria-label="Review" aria-live="polite">
    <h2>${title} ${page?.held && html`<span class="tag warning">held</span>`}</h2>
    ${page && html`<p class="note"><${State} page=${{ ...review, ...page, needs_revision: needsRevision }} noun=${view.noun} /></p>`}
    ${winners.rows && html`<${Winners} rows=${winners.rows} />`}
    ${actions && html`<div class="buttons">${actions}</div>`}
    <${ProblemBox} problem=${rejection ?? (page?.held && (reviewProblem ?? winners.problem ?? jumps.problem))} />
    ${!page && problem && html`<p class="note">The state of the review is unknown.</p>`}
    ${openRevision && page?.history.length > 0 && html`<${Excluded} view=${view} stamp=${stamp}
      reinstated=${() => { changed(); openRevision(); }} />`}
  </article>`;
}

function State({ page: { held, late, overdue, waits_for: awaited, needs_revision: needsRevision, release_at: releaseAt }, noun }) {
  const facts = [
    needsRevision && (held ? "These standings are outdated. " : `A disqualified ${noun} still has a row. `),
    late > 0 && "A revision would include later changes. ",
    needsRevision && held && releaseAt && "The timer will revise them. ",
    overdue && "The review is overdue. ",
    awaited?.length > 0 && `The timer waits to hear from ${awaited.join(", ")}. `,
  ].filter(Boolean).join("");
  if (!held) return `${facts}Payout jobs can read this window.`;
  return html`${facts}Payout jobs wait for an approval, which cannot be undone${releaseAt && !awaited?.length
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
      Excluded: ${member.startsWith("~erased:") ? `an erased ${view.noun}` : html`<${PlayerLink} name=${member} />`}<${Reason} text=${reason} />${" "}
      <${SmallButton} aria-label=${`Reinstate ${member}`} click=${() => reinstate.run(member)}>Reinstate<//></p>`)}
    ${data?.hasMore && html`<p class="note">To list all, run <code>tallyring disqualifications</code>.</p>`}
    <${ProblemBox} problem=${reinstate.problem ?? problem} />`;
}

function nextStep(row) {
  if (row.needs_revision) return html`<span class="tag warning">revision needed</span>`;
  if (row.blocked_by === "unrevisable") return html`needs <code>tallyring approve --as-is</code>`;
  if (row.waits_for.length) return `waits to hear from ${row.waits_for.join(", ")}`;
  return row.release_at && html`until <${Time} at=${row.release_at} />`;
}

// Nothing is shown while no window waits. `generations` has the current one of each board.
export function Reviews({ board, generations }) {
  const { data, problem } = usePolled(() => listReviews(board), EVERY_MS, board);
  const rows = data?.toSorted((one, two) => two.held - one.held) ?? [];
  const window = (row) => (row.generation === generations.get(row.board)
    ? html`<a href=${boardLink(row.board, { window: row.window })}>${windowWords(row.window)}</a>`
    : `${windowWords(row.window)} of generation ${row.generation}`);
  const status = (row) => html`${row.held && html`<span class="tag warning">held</span> `}
    ${row.overdue && html`<span class="tag warning">overdue</span> `}${nextStep(row)}`;
  const columns = [["board", (row) => row.board, "name"], ["window", window], ["status", status, "block"]];
  return html`
    ${problem?.code !== "unreachable" && html`<${ProblemBox} problem=${problem} />`}
    ${rows.length > 0 && html`<article>
      <h2>${plural(rows.length, "window")} to review</h2>
      <${Table} columns=${columns} rows=${rows} keyOf=${(row) => `${row.board} ${row.generation} ${row.window}`} stacks />
    </article>`}`;
}
