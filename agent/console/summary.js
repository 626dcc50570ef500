// A headline and notices for GET /v1/ring. The agent itself diagnoses problems.
import { plural, span } from "./words.js";

const BEHIND_MS = 5_000; // after as much silence an agent's state is no longer `ok`

// How old a region's knowledge of another may be: without news it grows.
export const lagOf = ({ lag_ms: lag, age_ms: age }) =>
  lag !== null && age > BEHIND_MS ? lag + age : lag;

export const isBehind = ({ lag_ms: lag, age_ms: age }) =>
  lag === null || lag > BEHIND_MS || age > BEHIND_MS;

export const isSplitting = (ring) => ring.members.some((member) => member.contact?.bridge);

export function summaryOf(ring) {
  const active = ring.members.filter((member) => member.status === "active");
  const regions = new Set(active.map((member) => member.region));
  const many = plural(regions.size, "region");
  let sentence = `${many}, all in sync`;
  if (regions.size === 1) sentence = many;
  const silent = active.filter((member) => member.contact && member.contact.state !== "ok");
  if (silent.length) sentence = `${many}, but ${names(silent)} cannot be reached`;
  else if (isSplitting(ring)) sentence = `${many}, split in progress`;
  else if (ring.matrix.some(isBehind)) sentence = `${many}, catching up`;
  return `${sentence}; ${ranksWords(ring.ranks)}.`;
}

function ranksWords({ state, lag_ms: lag, filled, to_fill: all }) {
  if (state === "following")
    return lag === null ? "ranks are up to date" : `ranks ${span(lag)} old`;
  if (state === "waiting") return "ranks are maintained by another agent in this region";
  if (state === "down" || state === "refused") return "ranks are unavailable here";
  if (state === "starting") return "ranks are being checked";
  return all
    ? `ranks are being rebuilt, ${Math.floor((100 * filled) / all)} %`
    : "ranks are being rebuilt";
}

// What an operator should know though nothing has to be done at once.
export function notesOf(ring, listsPending) {
  const { identity, finals, members } = ring;
  const notes = [];
  if (identity.minted) notes.push(`This agent writes under a new identity: ${identity.minted}.`);
  if (identity.burnt) notes.push(`The next write begins a new identity: ${identity.burnt}.`);
  for (const [name, count] of Object.entries(listsPending ? {} : finals.waiting)) {
    notes.push(`Certification of ${plural(count, "closed window")} is waiting for ${name}.`);
  }
  const versions = new Set(
    members.filter((its) => its.status === "active").map((its) => its.version),
  );
  if (versions.size > 1) notes.push(`Agents run different versions: ${[...versions].join(", ")}.`);
  return notes;
}

const names = (members) => members.map((member) => member.name).join(", ");
