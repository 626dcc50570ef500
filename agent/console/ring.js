// The ring: one sentence, what is wrong and what to do, a map of regions, and the agents.
import { get, usePolled } from "./api.js";
import { html } from "./html.js";
import { ProblemBox, Time } from "./parts.js";
import { Pending, mayListPending } from "./pending.js";
import { listReviews } from "./review.js";
import { isBehind, isSplitting, lagOf, notesOf, summaryOf } from "./summary.js";
import { plural, span } from "./words.js";

const EVERY_MS = 2_000;
const REVIEWS_EVERY_MS = 10_000;
const MAP_REGIONS_MAX = 5; // with more, the lines' labels cover each other: the table has them all

export function Ring({ caller }) {
  const { data: ring, problem, loadedAt } = usePolled(() => get("v1/ring"), EVERY_MS);
  const reviews = usePolled(async () => (caller.boards === "*" ? listReviews() : null), REVIEWS_EVERY_MS);
  if (!ring) return html`<${ProblemBox} problem=${problem} />`;
  const { problems, pending, warnings } = ring;
  const listsPending = mayListPending(caller);
  const notes = notesOf(ring, listsPending);
  return html`
    <${Verdict} sentence=${summaryOf(ring)} good=${!problems.length} pending=${pending} reviews=${reviews}
      splitting=${isSplitting(ring)} seenFrom=${ring.agent} problem=${problem} loadedAt=${loadedAt} />
    ${problems.map(({ what, do: advice }) => html`<article class="problem" key=${what}>
      <strong>${what}</strong>
      ${advice && html`<p>${advice}</p>`}
    </article>`)}
    ${warnings.map(({ what, do: advice }) => html`<article key=${what}>
      <span class="tag warning">warning</span> <strong>${what}</strong>
      <p>${advice}</p>
    </article>`)}
    ${listsPending && ring.finals.pending > 0 && html`<${Pending} />`}
    <${CatchUp} ring=${ring} />
    ${!isSplitting(ring) && html`<${Regions} links=${ring.matrix.filter((link) => link.region !== link.of)} />`}
    <${Agents} agents=${ring.members.filter((member) => member.status !== "removed")} />
    <${Backup} backup=${ring.backup} />
    ${notes.length > 0 && html`<article>
      <h2>Notices</h2>
      <ul>${notes.map((note) => html`<li key=${note}>${note}</li>`)}</ul>
    </article>`}`;
}

function Verdict({ sentence, good, pending, reviews, splitting, seenFrom, problem, loadedAt }) {
  const progress = pending.length ? `In progress: ${pending.join("; ")}.` : "";
  let advice = progress || (reviews.data?.length === 0 && !reviews.problem ? "No action needed." : "");
  if (!good) advice = `See the problems and suggested fixes below. ${splitting ? progress : ""}`.trim();
  const isGood = good && !pending.length && !problem;
  return html`<section class=${`verdict ${isGood ? "good" : "bad"}`} aria-live="polite">
    <span class="sign" aria-hidden="true">${isGood ? "✓" : "!"}</span>
    <div>
      <h1>${problem ? problem.message : sentence}</h1>
      ${problem
        ? html`<p>${problem.hint}</p>
            <p>Last known state, at <${Time} at=${new Date(loadedAt).toISOString()} />: ${sentence}</p>`
        : html`<p>${advice} Reported by agent ${seenFrom}.</p>`}
      ${reviews.data?.length > 0 && html`<p><a href="#/finals">${plural(reviews.data.length, "window")} to review</a>
        ${reviews.data.some((row) => row.held) && ": prizes are held"}.</p>`}
    </div>
  </section>`;
}

function Backup({ backup }) {
  let text = backup ? "No complete backup of this region is known." : "This agent has no scheduled backups.";
  if (backup?.taken_at) {
    text = html`The last backup of this region is ${span(backup.age_ms)} old (<${Time} at=${backup.taken_at} />).`;
  }
  const pending = backup?.pending_ms;
  if (typeof pending === "number") {
    const state = pending ? `the oldest write that is not uploaded is ${span(pending)} old` : "all writes are uploaded";
    text = html`Backups are continuous, and ${state}.${backup.taken_at && html` The last full copy is ${span(backup.age_ms)} old.`}`;
  }
  return html`<article><h2>Backups</h2><p>${text}</p></article>`;
}

function CatchUp({ ring }) {
  const transfers = ring.members.flatMap(({ name, contact }) => [
    [`${ring.agent} from ${name}`, contact?.fetching],
    [`${name} from ${ring.agent}`, contact?.serving],
  ]).filter(([, progress]) => progress);
  if (!transfers.length) return null;
  return html`<article>
    <h2>Catch-up</h2>
    ${transfers.map(([title, progress]) => html`<label key=${title}>
      ${title}: ${progressWords(progress)}
      <progress max="100" value=${progress.percent} />
    </label>`)}
  </article>`;
}

function progressWords({ percent, seconds_left: seconds, waits_for: first }) {
  if (first) return `after ${first}`;
  const time = seconds === null ? "remaining time unknown" : `about ${span(seconds * 1000)} remaining`;
  return `${percent}% done, ${time}`;
}

function Regions({ links }) {
  if (!links.length) return null;
  const regions = [...new Set(links.map((link) => link.region))];
  const fits = regions.length <= MAP_REGIONS_MAX;
  return html`<article>
    <h2>Replication lag between regions</h2>
    ${fits && html`<${RegionMap} regions=${regions} links=${links} />`}
    <details open=${!fits}>
      <summary>Show as table</summary>
      <div class="wide"><table>
        <thead><tr>
          <th scope="col">region</th>
          ${regions.map((of) => html`<th scope="col" key=${of}>behind ${of}</th>`)}
        </tr></thead>
        <tbody>${regions.map((region) => html`<tr key=${region}>
          <th scope="row">${region}</th>
          ${regions.map((of) => html`<td key=${of}>${lagWords(links, region, of)}</td>`)}
        </tr>`)}</tbody>
      </table></div>
    </details>
  </article>`;
}

function lagWords(links, region, of) {
  const link = links.find((its) => its.region === region && its.of === of);
  if (!link) return "";
  return isBehind(link) ? `! ${span(lagOf(link))}` : span(lagOf(link));
}

// The regions in a circle, and a line for each pair, with the greater of its two lags.
function RegionMap({ regions, links }) {
  const height = regions.length === 2 ? 80 : 260;
  const places = regions.map((_, index) => {
    const angle = Math.PI * (1 + (2 * index) / regions.length);
    return [240 + 165 * Math.cos(angle), height / 2 + 95 * Math.sin(angle)];
  });
  const pairs = regions.flatMap((_, one) =>
    regions.slice(one + 1).map((_, more) => [one, one + 1 + more]));
  return html`<svg class="map" viewBox=${`0 0 480 ${height}`} aria-hidden="true">
    ${pairs.map(([one, two]) => html`<${Link} key=${`${one} ${two}`}
      ends=${[places[one], places[two]]}
      links=${links.filter(({ region, of }) =>
        [region, of].includes(regions[one]) && [region, of].includes(regions[two]))}
      crosses=${two - one > 1 && two - one < regions.length - 1} />`)}
    ${regions.map((region, index) => html`
      <${Pill} key=${region} kind="region" place=${places[index]}
        text=${region.length > 12 ? `${region.slice(0, 11)}…` : region} />`)}
  </svg>`;
}

function Link({ ends, links, crosses }) {
  const [[x1, y1], [x2, y2]] = ends;
  const behind = links.some(isBehind);
  const lags = links.map(lagOf);
  const lag = span(lags.includes(null) ? null : Math.max(...lags));
  const part = crosses ? 0.32 : 0.5; // labels of lines that cross would meet in the middle
  const place = [x1 + part * (x2 - x1), y1 + part * (y2 - y1)];
  return html`<g class=${behind ? "behind" : ""}>
    <line x1=${x1} y1=${y1} x2=${x2} y2=${y2} />
    <${Pill} kind="lag" place=${place} text=${behind ? `! ${lag}` : lag} />
  </g>`;
}

function Pill({ kind, place, text }) {
  const width = 30 + 9 * text.length;
  return html`<g class=${kind} transform=${`translate(${place})`}>
    <rect x=${-width / 2} y="-15" width=${width} height="30" rx="15" />
    <text>${text}</text>
  </g>`;
}

const CONTACT = { ok: "✓ reachable", suspect: "! suspect", down: "! down" };

function Agents({ agents }) {
  const stateOf = ({ status, contact }) => {
    if (status !== "active") return status;
    return contact ? CONTACT[contact.state] : "✓ this agent";
  };
  return html`<article>
    <h2>Agents</h2>
    <div class="wide"><table>
      <thead><tr>
        <th scope="col">agent</th><th scope="col">region</th><th scope="col">state</th>
        <th scope="col">lag</th><th scope="col">version</th>
      </tr></thead>
      <tbody>${agents.map((agent) => html`<tr key=${agent.name}>
        <th scope="row">${agent.name}</th>
        <td>${agent.region}</td>
        <td>${stateOf(agent)}
          ${agent.contact?.state !== "ok" && html` <small>${agent.contact?.last_error}</small>`}</td>
        <td>${span((agent.contact?.bridge ?? agent).lag_ms)}</td>
        <td>${agent.version}</td>
      </tr>`)}</tbody>
    </table></div>
  </article>`;
}
