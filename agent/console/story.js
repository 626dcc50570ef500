// Why a player has this rank, in sentences.
import { number, plural, scoreText, time } from "./words.js";

const AHEAD_AT_THE_SAME_SCORE = {
  first: "reached it earlier",
  last: "reached it later",
  member: "is ahead by name",
};
const CORRECTIONS = {
  set: "An operator set the score",
  removed: "The score was removed",
  imported: "A score was imported",
};
const ADD_UP = ["sum", "best", "latest", "distinct"]; // rules whose parts together are the score

// From GET /v1/explain, and the rank with one neighbour on each side: null without a rank.
export function story(explained, ranked, { order, ties }) {
  const { member, why } = explained;
  const first = ranked ? rankWords(ranked, order, ties) : [`${member} has no rank here: ${why}.`];
  return [...first, ...scoreWords(explained), ...redisWords(explained.redis)];
}

function rankWords({ member, rank, total, score, reached_at: at, neighbors }, order, ties) {
  const reached = at ? `, reached ${time(at)}` : "";
  const place = `number ${number(rank)} of ${number(total)}`;
  const own = `${member} is ${place} with ${scoreText(score)}${reached}.`;
  const ahead = neighbors.findLast((other) => other.rank < rank);
  if (!ahead) {
    const next = neighbors.find((other) => other.rank > rank);
    return next ? [own, `Next is ${next.member} with ${scoreText(next.score)}.`] : [own];
  }
  if (scoreText(ahead.score) === scoreText(score)) {
    const when = ahead.reached_at ? `, ${time(ahead.reached_at)}` : "";
    const why = `has the same score and ${AHEAD_AT_THE_SAME_SCORE[ties]}${when}`;
    return [own, `Just ahead: ${ahead.member}, who ${why}.`];
  }
  const just = `Just ahead: ${ahead.member} with ${scoreText(ahead.score)}`;
  if (typeof score !== "number") return [own, `${just}.`];
  const gap = `${number(Math.abs(ahead.score - score))} ${order === "low" ? "less" : "more"}`;
  return [own, `${just}, ${gap}.`];
}

function scoreWords({ rule, parts, sums, keys }) {
  const sentences = [];
  const regions = new Map();
  for (const { kind, region, amount, reason } of parts) {
    if (CORRECTIONS[kind]) sentences.push(`${CORRECTIONS[kind]}${reason ? `: “${reason}”` : ""}.`);
    if (amount && typeof amount === "number")
      regions.set(region, (regions.get(region) ?? 0) + amount);
  }
  if (ADD_UP.includes(rule) && regions.size) {
    const amounts = [...regions].map(([region, sum]) => `${region ?? "unknown"} ${number(sum)}`);
    sentences.push(`Score by region: ${amounts.join(", ")}.`);
  }
  if (sums["taken away"] < 0) sentences.push(`Subtracted: ${number(-sums["taken away"])}.`);
  const twice = keys.filter((key) => key.taken_out).length;
  if (twice) sentences.push(`${plural(twice, "result")} reached two regions and counted once.`);
  return sentences;
}

function redisWords({ settling, problem, agrees }) {
  if (problem) return [`Ranks are unavailable: ${problem}.`];
  if (settling) return ["A rank update is pending."];
  return agrees ? [] : ["Redis has a different score; the agent will repair it."];
}
