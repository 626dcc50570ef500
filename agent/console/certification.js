// Starts a new version of a window's final standings after a preview: a revision of certified ones,
// or an override that certifies without unreachable agents.
import { call, pathOf, useChange, usePolled } from "./api.js";
import { disqualificationPath } from "./disqualification.js";
import { SmallButton } from "./fields.js";
import { html, useRef, useState } from "./html.js";
import { PlayerLink, ProblemBox, Table } from "./parts.js";
import { Band, GroupPlace } from "./table.js";
import { prizesOf } from "./winners.js";
import { capitalized, number, scoreText } from "./words.js";

const EVERY_MS = 600_000; // a preview compares the whole window
const COMPARING_MS = 500;
const NAMED_MAX = 5;
const OUTDATED = { message: "The outcome has changed, so nothing was revised.", hint: "Check the new preview." };

async function certify({ board, window }, options, query = {}) {
  const path = `${pathOf("boards", board, "windows", window, "certify")}?${new URLSearchParams(query)}`;
  return (await call("POST", path, options)).json();
}

// Repeats a request while the agent compares the standings.
async function certifyCompared(view, options, query) {
  let preview = await certify(view, options, query);
  while (preview.changes?.ready === false) {
    await new Promise((resolve) => { setTimeout(resolve, COMPARING_MS); });
    preview = await certify(view, options, { ...query, comparison: preview.changes.id });
  }
  return preview;
}

// The preview is loaded again whenever `stamp` changes.
export function Certification({ view, isFinal, isPending, stamp, changed }) {
  const [without, setWithout] = useState([]);
  const [currentRules, setCurrentRules] = useState(false);
  const options = { without, revise: isFinal, current_rules: currentRules };
  const { data: preview, problem, reload } = usePolled(() => certifyCompared(view, options, { dry_run: true, profiles: true }), EVERY_MS, `${stamp} ${without} ${currentRules}`);
  const agents = useRef([]); // stay visible while the next preview loads
  if (preview) agents.current = preview.agents;
  const start = useChange(async (reason) => {
    try {
      await certifyCompared(view, { ...options, reason, expect: preview.changes?.outcome });
    } catch (error) {
      reload();
      throw error.code === "final_changed" ? OUTDATED : error;
    }
    changed();
  });
  const reinstate = useChange(async (member) => {
    await call("DELETE", disqualificationPath(view, member));
    reload();
  });
  const submit = (event) => {
    event.preventDefault();
    start.run(event.target.reason.value);
  };
  const toggle = (agent) => setWithout(without.includes(agent) ? without.filter((its) => its !== agent) : [...without, agent]);
  const refusal = isPending && !without.length ? "Select the unreachable agents to see a preview." : preview?.refuses;
  const rareOptions = html`
    ${agents.current.length > 1 && html`<fieldset>
      <legend>Certify without these agents</legend>
      ${agents.current.map(({ agent, region, contact }) => html`<label key=${agent}>
        <input type="checkbox" checked=${without.includes(agent)} onInput=${() => toggle(agent)} />
        ${agent} in region ${region}
        ${contact && contact !== "ok" && html` <span class="tag warning">${contact}</span>`}</label>`)}
    </fieldset>`}
    ${isFinal && html`<label><input type="checkbox" checked=${currentRules} onInput=${() => setCurrentRules(!currentRules)} />
      Apply the board's current ties, bands and groupings</label>`}`;
  return html`
    <${ProblemBox} problem=${start.problem ?? reinstate.problem ?? problem} />
    ${!isFinal && rareOptions}
    ${!preview && !problem && html`<p aria-busy="true">Preparing the preview…</p>`}
    ${preview?.refuses && html`<p role="status">${refusal}</p>`}
    ${preview?.refuses === null && html`
      ${isFinal && preview.changes && html`<${Outcome} members=${preview.changes.members} />`}
      <ul class="note">${preview.says.map((text) => html`<li key=${text}>${text}</li>`)}</ul>
      <form onSubmit=${submit}>
        <label>Reason for version ${preview.version} <input name="reason" maxlength="500" required /></label>
        <div class="buttons">
          <button class="danger" aria-busy=${start.busy} disabled=${start.busy}>
            ${isFinal ? "Revise" : "Certify"}${preview.without.length > 0 && ` without ${preview.without.join(", ")}`}</button>
          <button type="button" class="quiet" onClick=${reload}>Refresh preview</button>
        </div>
      </form>
      ${isFinal && html`<${Changes} changes=${preview.changes} noun=${view.noun} reinstate=${reinstate.run} />`}`}
    ${isFinal && html`<details open=${isPending}><summary>More options</summary>${rareOptions}</details>`}`;
}

const newPrizes = (result, other) => prizesOf(result).filter((prize) => !prizesOf(other).includes(prize));

// Names the best members that leave, and those that gain or lose a band or a promotion.
function Outcome({ members }) {
  const line = (title, rows, prizes) => rows.length > 0 && html`<p><strong>${title}:</strong>
    ${rows.slice(0, NAMED_MAX).map((row, at) => html`${at ? ", " : " "}<${PlayerLink} name=${row.member} profile=${row.profile} />${
      prizes(row).length > 0 && html` (<bdi>${prizes(row).join(", ")}</bdi>)`}`)}${rows.length > NAMED_MAX && " and more"}</p>`;
  const falls = ({ before, after }) => before && after && after.rank > before.rank;
  const gains = (row) => (falls(row) ? [] : newPrizes(row.after, row.before));
  const losses = (row) => (falls(row) ? newPrizes(row.before, row.after) : []);
  return html`
    ${line("Leaves", members.filter((row) => !row.after), (row) => prizesOf(row.before))}
    ${line("Gains", members.filter((row) => gains(row).length), gains)}
    ${line("Loses", members.filter((row) => losses(row).length), losses)}`;
}

const Result = ({ result }) => (result
  ? html`rank <b>${number(result.rank)}</b> with ${scoreText(result.score)} <${Band} name=${result.band} />
    ${Object.entries(result.groups).map(([name, place]) => html`
      <div key=${name}><span class="muted">${name}</span> <${GroupPlace} place=${place} /></div>`)}`
  : "not listed");

function Changes({ changes, noun, reinstate }) {
  if (!changes) return html`<p>The current rows are lost, so they cannot be compared.</p>`;
  const { enters, leaves, changes: changed, members, erased, kept_out: keptOut } = changes;
  const columns = [
    [noun, (row) => html`<${PlayerLink} name=${row.member} profile=${row.profile} />`, "name"],
    ["change", (row) => row.change],
    ["before", (row) => html`<${Result} result=${row.before} />`, "detail"],
    ["after", (row) => (row.banned_until ? "not listed, because of a temporary ban" : html`<${Result} result=${row.after} />`), "detail"],
  ];
  return html`
    <p role="status"><strong>${capitalized(noun)}s: ${number(enters)} entering, ${number(leaves)} leaving,
      ${" "}${number(changed)} with a different result.</strong></p>
    ${members.length > 0 && html`<${Table} columns=${columns} rows=${members} keyOf=${(row) => row.member} stacks />`}
    <p class="note">A change of rank alone is not counted.
      ${erased > 0 && ` ${number(erased)} of those leaving ${erased > 1 ? "were" : "was"} erased.`}
      ${members.length + erased < enters + leaves + changed && ` Only the best ${number(members.length)} are listed.`}</p>
    ${keptOut.length > 0 && html`<p>These ${noun}s stay out although their bans have expired:</p>
      <ul>${keptOut.map((member) => html`<li key=${member}><${PlayerLink} name=${member} />${" "}
        <${SmallButton} click=${() => reinstate(member)}>Reinstate<//></li>`)}</ul>`}`;
}
