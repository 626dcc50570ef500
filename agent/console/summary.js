// The state of the ring in one sentence, and what is wrong with what to do, from GET /v1/ring.
import { plural, span } from "./words.js";

const BEHIND_MS = 5_000; // after as much silence an agent's state is no longer `ok`

// How old a region's knowledge of another may be: without news it grows.
export const lagOf = ({ lag_ms: lag, age_ms: age }) =>
  lag !== null && age > BEHIND_MS ? lag + age : lag;

export const isBehind = ({ lag_ms: lag, age_ms: age }) =>
  lag === null || lag > BEHIND_MS || age > BEHIND_MS;

export function summaryOf(ring) {
  const active = ring.members.filter((member) => member.status === "active");
  const regions = new Set(active.map((member) => member.region));
  const problems = problemsOf(ring, active);
  const many = plural(regions.size, "region");
  let sentence = `${many}, all in sync`;
  if (regions.size === 1) sentence = many;
  const silent = active.filter((member) => member.contact && member.contact.state !== "ok");
  if (silent.length) sentence = `${many}, but ${names(silent)} cannot be reached`;
  else if (ring.matrix.some(isBehind)) sentence = `${many}, catching up`;
  return { sentence: `${sentence}; ${ranksWords(ring.ranks)}.`, problems };
}

function ranksWords({ state, lag_ms: lag, filled, to_fill: all }) {
  if (state === "following")
    return lag === null ? "ranks are up to date" : `ranks ${span(lag)} old`;
  if (state === "waiting") return "ranks are maintained by another agent in this region";
  if (state === "down" || state === "refused") return "ranks are unavailable here";
  return all
    ? `ranks are being rebuilt, ${Math.floor((100 * filled) / all)} %`
    : "ranks are being rebuilt";
}

function problemsOf(ring, active) {
  const problems = ring.alarms.map((text) => ({ title: text }));
  for (const [cause, detail] of Object.entries(ring.refuses)) {
    if (!ring.alarms.some((text) => text.includes(detail))) {
      problems.push({ title: `Writes are rejected here (${cause}): ${detail}` });
    }
  }
  if (active.length === 1 && ring.identity.unread.length) {
    problems.push({
      title: `${ring.agent} is waiting for its seeds: ${ring.identity.unread.join(", ")}.`,
      advice: "Start the seeds, or correct ring.seeds or the ring secret.",
    });
  }
  for (const { name, region, contact, url } of active) {
    if (!contact) continue;
    if (contact.state !== "down") problems.push(...contact.alarms.map((title) => ({ title })));
    if (contact.state === "ok") continue;
    const since = contact.last_exchange
      ? `for ${span(Date.now() - Date.parse(contact.last_exchange))}`
      : "since this agent started";
    const hasOtherSecret = contact.last_error_code === "unauthorized";
    problems.push({
      title: `${name}${name === region ? "" : ` in ${region}`} has not responded ${since}.`,
      advice: hasOtherSecret
        ? `Its secret differs from that of ${ring.agent}. Install the same ring.secret on both.`
        : "Regions accept writes independently and catch up after reconnecting." +
          ` Check that agent "${name}" is running and that ${url} is reachable.`,
      detail: contact.last_error,
    });
  }
  if (ring.finals.trouble) {
    problems.push({ title: "Final standings cannot be certified.", detail: ring.finals.trouble });
  }
  return problems;
}

// What an operator should know though nothing has to be done at once.
export function notesOf(ring) {
  const { identity, finals, matrix, leaving, joining, members } = ring;
  const notes = [];
  if (identity.minted) notes.push(`This agent writes under a new identity: ${identity.minted}.`);
  if (identity.burnt) notes.push(`The next write begins a new identity: ${identity.burnt}.`);
  if (!identity.complete) {
    notes.push(
      `This agent is still catching up with ${identity.unread.join(", ")}.`,
    );
  }
  for (const [name, count] of Object.entries(finals.waiting)) {
    notes.push(`${plural(count, "closed window")} cannot be certified until ${name} catches up.`);
  }
  for (const link of matrix.filter((its) => its.region !== its.of && isBehind(its))) {
    notes.push(`${link.region} lag behind ${link.of}: ${span(lagOf(link))}.`);
  }
  if (leaving) notes.push(`This agent is leaving the ring (${leaving.phase}).`);
  for (const { name, rows_left: rows } of joining) {
    notes.push(`${name} is joining the ring: ${plural(rows, "cell")} remaining.`);
  }
  const versions = new Set(
    members.filter((its) => its.status === "active").map((its) => its.version),
  );
  if (versions.size > 1) notes.push(`Agents run different versions: ${[...versions].join(", ")}.`);
  return notes;
}

const names = (members) => members.map((member) => member.name).join(", ");
