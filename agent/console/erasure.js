// Erases a player after showing the agent's preview, and then shows the receipt.
import { call, get, pathOf, usePolled } from "./api.js";
import { html, useEffect, useState } from "./html.js";
import { MergeNotice } from "./merges.js";
import { ForGood, ProblemBox, Table, Time } from "./parts.js";

const everyMs = (receipt) => (receipt?.complete ? 10_000 : 1_000);
// The keys of a preview's `cells` that are not boards.
const RECORDS = new Map([
  ["~profiles", "the profile, with the display name"],
  ["~merges", "the records of merged accounts"],
  ["~bans", "bans, disqualifications and their history"],
]);

// `erased` receives the response of the erasure.
export function Erasure({ name, noun, erased }) {
  const [merged, setMerged] = useState(null); // as of the preview
  const send = async (query) => (await call("DELETE", pathOf("members", name) + query)).json();
  const look = async () => {
    const preview = await send("?dry_run=true");
    setMerged(preview.merged);
    return preview;
  };
  return html`<p>Use erasure for privacy requests. To hide a cheater, use a ban instead.</p>
    <${MergeNotice} merged=${merged} verb="Erase" />
    <${ForGood} button=${html`Erase <bdi>${name}</bdi>`} look=${look} change=${async () => erased(await send(""))}
      show=${(preview) => html`<${Preview} preview=${preview} noun=${noun} />`} />`;
}

function Preview({ preview, noun }) {
  const scopes = Object.keys(preview.cells);
  return html`
    ${!scopes.length && html`<p><span class="tag warning">warning</span> This agent has no scores or profile
      ${" "}for this ID. Check its spelling.</p>`}
    <strong>Permanently lost in every region:</strong>
    <ul>
      ${scopes.map((scope) => html`<li key=${scope}>${RECORDS.get(scope) ?? `all of this ${noun}'s data on ${scope}`}</li>`)}
      <li>the name in all final standings, which keep the rank and score</li>
      <li>the ID, which cannot be reused</li>
    </ul>
    ${preview.like_boards && html`<p>Any likes that it gave on ${preview.like_boards.join(", ")} keep counting, anonymously.
      ${" "}To remove them, run <code>tallyring remove-likes</code> before the erasure.</p>`}
    <${KeptCounter} name=${preview.kept_counter} />`;
}

const KeptCounter = ({ name }) => name && html`<p>The counter <bdi>${name}</bdi> is kept.</p>`;

// `response` is that of the erasure, if this page made it. Only that reports a merge.
export function Erased({ name, noun, response, mayReadReceipt }) {
  const { data, problem } = usePolled(async () => mayReadReceipt && get(pathOf("members", name)), everyMs, name);
  useEffect(() => {
    scrollTo(0, 0); // the button was at the end of a long page
  }, []);
  const receipt = data ?? response;
  return html`<h1><bdi>${name}</bdi></h1>
    <${ProblemBox} problem=${problem} />
    <article>
      <h2>This ${noun} was erased</h2>
      <p>Its ID cannot be used again, and its rows in final standings have no name.</p>
      <${MergeNotice} merged=${response?.merged} verb="Erase" />
      ${receipt && html`<${Receipt} receipt=${receipt} />`}
    </article>`;
}

function Receipt({ receipt }) {
  const { complete, confirmations, purged, backed_up: isBackedUp, purge_due_at: purgeDueAt } = receipt;
  const awaited = confirmations.filter((its) => !its.confirmed_at).map((its) => its.agent);
  const columns = [
    ["agent", (row) => row.agent, "name"],
    ["region", (row) => row.region ?? "–"],
    ["confirmed", (row) => (row.confirmed_at ? html`<${Time} at=${row.confirmed_at} />` : "not yet")],
  ];
  return html`
    <ul aria-label="Receipt">
      <li>Erased: <${Time} at=${receipt.erased_at} />.</li>
      <li>${complete ? "Every agent has deleted the data." : `Not yet confirmed by ${awaited.join(", ") || "every shard"}.`}</li>
      <li>${purged
        ? "The name has been purged from the agents' files."
        : html`The name is still in the agents' files.${purgeDueAt && html` Its removal is due: <${Time} at=${purgeDueAt} />.`}`}</li>
      ${isBackedUp !== null
        && html`<li>${isBackedUp ? "A restore from a backup repeats this erasure." : "The erasure is not backed up yet."}</li>`}
    </ul>
    <${KeptCounter} name=${receipt.kept_counter} />
    <${Table} columns=${columns} rows=${confirmations} keyOf=${(row) => row.agent} />`;
}
