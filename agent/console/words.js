// Numbers, times, windows and definitions in words, and links to views.

const DAY = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short" });
const YEAR = new Intl.DateTimeFormat("en-GB", { day: "numeric", month: "short", year: "numeric" });
const MINUTE = new Intl.DateTimeFormat("en-GB", { hour: "2-digit", minute: "2-digit" });
const NBSP = "\u00a0"; // a number and its unit stay on one line
const SPANS = [
  [86_400_000, "day"],
  [3_600_000, "hour"],
  [60_000, "minute"],
];

export const number = (value) => value.toLocaleString("en-US", { maximumFractionDigits: 6 });

// On a board with columns, a score is an object.
export function scoreText(score) {
  if (typeof score !== "object") return number(score);
  return Object.entries(score).map(([name, value]) => `${name} ${number(value)}`).join(", ");
}

// A time of the browser's zone: as short as it can be and still be clear today.
export function time(text) {
  const [at, now] = [new Date(text), new Date()];
  const minute = MINUTE.format(at);
  if (at.toDateString() === now.toDateString()) return minute;
  return `${(at.getFullYear() === now.getFullYear() ? DAY : YEAR).format(at)}, ${minute}`;
}

export const playerLink = (name) => `#/player/${encodeURIComponent(name)}`;

// `options` may have a window, a version, a group and a member; empty ones are omitted.
export function boardLink(board, options = {}) {
  const query = new URLSearchParams(Object.entries(options).filter(([, value]) => value)).toString();
  return `#/boards/${encodeURIComponent(board)}${query && `?${query}`}`;
}

export const COUNTERS = "counters"; // the built-in board

export const isFamily = (name) => name.endsWith("*");

// What the names of a family's boards begin with.
export const familyPrefix = (name) => name.slice(0, -1);

// Whether the caller's token allows requests for a whole family. Only plain prefixes are recognized.
export const coversFamily = ({ boards }, family) => boards.endsWith("*") && Boolean(family?.startsWith(familyPrefix(boards)));

// Returns a function that finds a board by name. `boards` are in name order, so of the families
// that match a name, the last is the most specific.
export function boardFinder(boards) {
  const byName = new Map(boards.map((its) => [its.board, its]));
  const families = boards.filter((its) => isFamily(its.board));
  return (name) => {
    if (byName.has(name)) return byName.get(name);
    const family = families.findLast((its) => name?.startsWith(familyPrefix(its.board)));
    return family && { ...family, board: name, family: family.board };
  };
}

// What a board's members are. Likes, visitors and trends are counted for items, not for players.
export function nounOf({ board, definition: { rule, members } }) {
  if (board === COUNTERS) return "counter";
  return members === "items" || ["distinct", "unique", "trend"].includes(rule) ? "item" : "player";
}

// Without a name, the list of the board's items.
export const itemLink = (board, name) => `#/counters/${encodeURIComponent(name)}?${new URLSearchParams({ board })}`;

// The function from the name of a board's member to its page.
export const linksOf = (board) => (nounOf(board) === "player" ? playerLink : (name) => itemLink(board.board, name));

export const repeats = ({ name, every }) => every || ["hour", "day", "week", "month", "year"].includes(name);

export const capitalized = (text) => text[0].toUpperCase() + text.slice(1);

// The VALUE of a group given as NAME:VALUE.
export const groupValue = (group) => group.slice(group.indexOf(":") + 1);

// A division's ID is TIER/INCARNATION-NUMBER. Every agent numbers its own divisions from 1, so the end
// of the incarnation is needed to tell them apart.
const DIVISION = /^(?<tier>.*)\/[0-9a-f]{8,12}(?<code>[0-9a-f]{4}-\d+)$/;

// The VALUE of a group for display, such as "DE" or "minor, division 31b6-1".
export function groupWords(group) {
  const value = groupValue(group);
  const division = DIVISION.exec(value)?.groups;
  if (!division) return value;
  return division.tier ? `${division.tier}, division ${division.code}` : `division ${division.code}`;
}

export const isRange = (id) => /^(hour|day|week|month|year):.*\.\./.test(id);

export const isWindowOf = (id, name) => !isRange(id) && `${id}:`.startsWith(`${name}:`);

// The name of a league's window. Unless the league names one, the board has only one that repeats.
export const leagueWindow = ({ windows }, league) => league.window ?? windows.find(repeats).name;

// The groupings that rank members in a window. A league is played in only one, and a range has none.
export const groupingsIn = (definition, window) => (isRange(window) ? [] : definition.groups ?? [])
  .filter((grouping) => !grouping.tiers || isWindowOf(window, leagueWindow(definition, grouping)));

// A window's id as people say it: `day:2026-11-30` is "day 2026-11-30".
export const windowWords = (id) => (id === "all" ? "all time" : id.replace(/^season:([^:]+):|:/, (_, season) =>
  (season ? `season ${season}, ` : " ")));

export const plural = (count, word) => `${number(count)} ${word}${count === 1 ? "" : "s"}`;

// How long something takes or is ago; null: not known.
export function span(ms) {
  if (ms === null) return "unknown";
  const unit = SPANS.find(([size]) => ms >= 2 * size);
  if (unit) return plural(Math.floor(ms / unit[0]), unit[1]);
  return (ms < 10_000 ? (ms / 1000).toFixed(1) : Math.round(ms / 1000)) + NBSP + "s";
}

export const bytes = (size) =>
  size < 1e9 ? `${Math.round(size / 1e6)}${NBSP}MB` : `${(size / 1e9).toFixed(1)}${NBSP}GB`;

export const RULES = {
  sum: "adds up all entries",
  mean: "shows the average of all entries",
  best: "keeps the best score",
  latest: "keeps the newest score",
  distinct: "counts distinct actors, such as likes",
  unique: "estimates unique visitors",
  trend: "ranks by recent activity",
};
export const TIES = {
  first: "the earlier score wins ties",
  last: "the later score wins ties",
  shared: "equal scores share a rank",
  member: "ties are ordered by name",
};

// Options of a definition as "name value, ...", without those that are unset or an obvious default.
export const optionWords = (options) => Object.entries(options)
  .filter(([field, value]) => value != null && value !== OBVIOUS_DEFAULTS.get(field))
  .map(([field, value]) => `${field} ${valueWords(value)}`)
  .join(", ");
const OBVIOUS_DEFAULTS = new Map([["certify", true], ["grow_only", false], ["zone", "UTC"]]);

export function valueWords(value) {
  if (value === null) return "not set";
  if (Array.isArray(value)) return `[${value.map(valueWords).join("; ")}]`;
  if (typeof value !== "object") return String(value);
  if (typeof value.name !== "string") return `(${optionWords(value)})`;
  const { name, ...others } = value;
  return optionWords(others) ? `${name} (${optionWords(others)})` : name;
}

function bandWords({ name, ...bounds }) {
  const [[bound, amount]] = Object.entries(bounds);
  return `${name} (${bound.split("_")[0]} ${number(amount)}${bound.endsWith("percent") ? "%" : ""})`;
}

const tierWords = ({ name, size }) => (size ? `${name} (${size === "all" ? "one table" : number(size)})` : name);

function groupingWords({ name, size, tiers }) {
  const inTiers = tiers ? ` in tiers ${tiers.map(tierWords).join(", ")}` : "";
  return size ? `${name} (divisions of ${number(size)}${inTiers})` : name;
}

export function definitionWords(definition, name = "") {
  const { rule, order, ties, columns, decimals, best_of: bestOf, add = {}, windows, bands, groups } = definition;
  let best = order === "low" ? "lower is better" : "higher is better";
  if (columns) best = `ranks follow ${columns.map(({ name }) => name).join(", then ")}`;
  let counts = RULES[rule];
  if (bestOf) counts = counts.replace("all entries", `the best ${plural(bestOf, "result")}`);
  if (rule === "mean" && decimals === undefined) counts += ", in thousandths";
  const deadlines = windows.filter((window) => window.certify_after).map(({ name, certify_after: after }) =>
    ` If agents are unreachable, a majority certifies each ${name} ${after} after it closes.`);
  const schedules = windows.filter((window) => window.every).map(({ name, every, duration, zone }) =>
    ` The ${windowWords(name)} repeats every ${every}${duration ? ` for ${duration}` : ""} (${zone}).`);
  const limits = Object.entries(add).map(([bound, value]) =>
    `at ${bound === "min" ? "least" : "most"} ${scoreText(value)}`);
  const entries = limits.length ? ` An entry adds ${limits.join(" and ")}.` : "";
  const rewards = (bands ? ` Bands: ${bands.map(bandWords).join(", ")}.` : "")
    + (groups ? ` Groups: ${groups.map(groupingWords).join(", ")}.` : "");
  const subject = isFamily(name) ? "Each board of this family" : "This board";
  return `${subject} ${counts}; ${best}, and ${TIES[ties]}.${entries}${schedules.join("")}${deadlines.join("")}${rewards}`;
}
