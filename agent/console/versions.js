// The versions of a window's final standings: who started each and why, with links to the others.
import { html } from "./html.js";
import { Reason, Time } from "./parts.js";
import { boardLink } from "./words.js";

export const withoutWords = (agents) => (agents.length ? ` without ${agents.join(", ")}` : "");
// Only a token with the admin scope learns the name.
export const byWords = (name) => (name ? ` by ${name}` : "");

// A first certification needs no list, unless an operator started it.
export function Versions({ view: { board, window }, page: { certificate, history, pending } }) {
  if (!history.length && !pending && certificate.mode !== "override") return null;
  const versions = [certificate, ...history].sort((one, two) => two.version - one.version);
  const item = ({ version, hash, mode, revision, without, by, reason, certified_at: times }) => {
    const title = `Version ${version}`;
    let what = `certified${mode === "deadline" ? " after the deadline" : ""}`;
    if (mode === "override") what = `${revision ? "revised" : "override"}${byWords(by)}`;
    const link = boardLink(board, { window, version: version < versions[0].version && String(version) });
    return html`<li key=${`${version} ${hash}`}>
      ${version === certificate.version ? html`<strong>${title}</strong>` : html`<a href=${link}>${title}</a>`}
      ${version === versions[0].version && html` <span class="tag">current</span>`}${" "}
      ${what}${withoutWords(without)} (<${Time} at=${Object.values(times).sort()[0]} />)<${Reason} text=${reason} /></li>`;
  };
  return html`<article>
    <h2>Versions</h2>
    <ul>
      ${pending && html`<li>Version ${pending.version} <span class="tag warning">pending</span>${" "}
        revision${byWords(pending.by)}${withoutWords(pending.without)} (<${Time} at=${pending.began_at} />)<${Reason} text=${pending.reason} /></li>`}
      ${versions.map(item)}
    </ul>
  </article>`;
}
