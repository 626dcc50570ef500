// A window's certified final standings: pages, downloads, and one member's result.
import { call, get, pathOf, useChange, usePolled } from "./api.js";
import { CsvDownload, fileName, save } from "./csv.js";
import { html } from "./html.js";
import { PAGE, RankPage, usePaging } from "./paging.js";
import { ProblemBox } from "./parts.js";
import { useJumps } from "./review.js";
import { InGroup, Ranks } from "./table.js";
import { Versions, withoutWords } from "./versions.js";
import { boardLink, number, plural } from "./words.js";

const EVERY_MS = 10_000;
const EXPORT_MS = 600_000;
const CONFLICT = {
  message: "These standings have conflicting certificates.",
  hint: "Do not pay rewards until they are revised.",
};

const pathOfFinal = ({ board, window }, ...parts) =>
  pathOf("boards", board, "windows", window, "final", ...parts);
const queryOf = ({ group, version }) =>
  new URLSearchParams({ profiles: true, ...(group && { group }), ...(version && { version }) });
const groupLinks = ({ board, window, version }) => (group) => boardLink(board, { window, group, version });

// An erased member has no ID to disqualify.
export const actionColumn = (disqualify) => ["action", ({ member, banned }) => {
  const label = banned ? "Review" : "Disqualify";
  return member !== null && html`<button class="quiet small" aria-label=${`${label} ${member}`}
    onClick=${() => disqualify(member)}>${label}</button>`;
}, "detail"];

// `disqualify` opens the form for a member; it is false if the caller lacks the permission.
export function Final({ view, disqualify }) {
  const paging = usePaging();
  const { group, noun } = view;
  const urlOf = (version) => `${pathOfFinal(view)}?${queryOf({ group, version })}`;
  const load = () => get(`${urlOf(view.version)}&limit=${PAGE}&${paging.query || "offset=0"}`);
  const { data: loaded, problem } = usePolled(load, EVERY_MS, paging.query);
  const flagged = new Set(useJumps(view, !view.version).data?.map((row) => row.member));
  const page = loaded && { ...loaded, entries: loaded.entries.map((row) => ({ ...row, jump: flagged.has(row.member) })) };
  const title = ({ total }) => html`
    Final standings of ${plural(total, noun)}<${InGroup} group=${group} />`;
  const actions = page && html`
    <${CsvDownload} url=${urlOf(String(page.certificate.version))} view=${view} />
    <${Export} view=${{ ...view, group: "" }} certificate=${page.certificate} />`;
  return html`
    <${ProblemBox} problem=${page?.conflict && CONFLICT} />
    ${page && html`<${Versions} view=${view} page=${page} />`}
    <${RankPage} title=${title} page=${page} problem=${problem} paging=${paging} noun=${noun}
      groupLink=${groupLinks(view)} extra=${disqualify && actionColumn(disqualify)}
      actions=${actions} intro=${certificateWords} />
    ${group && html`<p><a href=${groupLinks(view)("")}>← all ${noun}s</a></p>`}`;
}

function certificateWords({ certificate: { agents, mode, without }, conflict, late }) {
  const agreed = Array.isArray(agents) ? agents.join(", ") : plural(agents, "agent");
  const when = mode === "deadline" ? " after the deadline" : "";
  return [
    `Certified by ${agreed}${withoutWords(without)}${when}.`,
    !conflict && "These standings are frozen and identical in every region.",
    late > 0 && `${plural(late, "score")} changed after certification.`,
  ].filter(Boolean).join(" ");
}

function Export({ view, certificate: { hash, version } }) {
  const file = fileName(view, "jsonl");
  const { data: ring } = usePolled(() => get("v1/ring/keys"), EVERY_MS);
  const download = useChange(async () => {
    const lines = await call("GET", `${pathOfFinal(view)}?format=jsonl&version=${version}`, undefined, {}, EXPORT_MS);
    save(await lines.blob(), file);
  });
  return html`
    <button class="quiet" aria-busy=${download.busy} onClick=${() => download.run()}>
      Download export</button>
    <${ProblemBox} problem=${download.problem} />
    <details>
      <summary>Verify the signature</summary>
      ${ring && html`<pre><code>tallyring final verify ${file} --key ${ring.keys[0].public_key}</code></pre>`}
      <p>Hash: <code>${hash}</code></p>
    </details>`;
}

export function CertifiedResult({ view, member }) {
  const load = () => get(`${pathOfFinal(view, member)}?${queryOf({ version: view.version })}`);
  const { data: result, problem } = usePolled(load, EVERY_MS);
  if (problem || !result) return html`<${ProblemBox} problem=${problem} />`;
  return html`
    <${ProblemBox} problem=${result.conflict && CONFLICT} />
    <article>
      <h2><bdi>${member}</bdi>: certified rank ${number(result.rank)} of ${number(result.total)}</h2>
      <${Ranks} entries=${[result]} noun=${view.noun} groupLink=${groupLinks(view)} />
    </article>`;
}
