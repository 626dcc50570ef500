/** The ranks that a write returns, by the rules of client/tallyring/_batching/write_ranks.py. */
import { type Entry, TallyringError, invalid } from "../errors.js";
import { nowMs } from "../host/timer.js";
import { type Query, READS_PATH, type Transport } from "../http/transport.js";
import type { WrittenEntries } from "./sender.js";

/**
 * With `rank: true`, a write returns the member's new `rank` in the board's first window. Pass a
 * window's name or ID for another. The result has no `rank` if the write was queued, the member is
 * not ranked there, or ranks are unavailable. The write succeeds nevertheless.
 */
export type Ranking = { rank?: boolean | string | undefined };

const READS_MAX = 100; // per request; an agent also ranks at most so many members of a write
// An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With a shorter
// timeout than this, a stored write could time out.
const TIMEOUT_MIN_MS = 1_000;

/** Validate the `rank` option. */
export function rankOf({ rank }: Ranking): boolean | string {
  if (rank == null) return false;
  if (typeof rank === "boolean" || (typeof rank === "string" && rank)) return rank;
  throw invalid("rank", "a boolean, or a window's name or ID", rank);
}

/** Whether the write's own request can return the ranks. */
export function fitsInWrite(entries: Entry[], timeoutMs: number): boolean {
  return timeoutMs >= TIMEOUT_MIN_MS && entries.every(({ board }) => board === entries[0]!.board);
}

/** The query parameters of a write with this `rank` option. */
export function rankQuery(rank: boolean | string): Query {
  return rank ? { rank: "true", ...windowOf(rank) } : {};
}

/** Add to `written` the ranks that a read with its position returns within `afterMs`, and before `endsAt`. */
export async function addRanks(
  transport: Transport,
  written: WrittenEntries<unknown>,
  entries: Pick<Entry, "board" | "member">[],
  rank: boolean | string,
  endsAt: number,
): Promise<void> {
  const waitMs = Math.min(transport.afterMs, endsAt - nowMs());
  const reads = new Map(entries.map(({ board, member }) => [nameOf({ board, member }), { board, member, ...windowOf(rank) }]));
  if (written.queued || reads.size > READS_MAX || waitMs <= 0) return;
  const call = transport.call({ ranks: true, timeoutMs: waitMs }, written.region);
  const options = { body: { reads: [...reads.values()] }, query: { after: written.position } };
  let response: { reads: { rank?: number; exact?: boolean }[] };
  try {
    response = await transport.answer(call, "POST", READS_PATH, options);
  } catch (error) {
    if (error instanceof TallyringError) return;
    throw error;
  }
  const readByName = new Map([...reads.keys()].map((name, index) => [name, response.reads[index]]));
  for (const [index, outcome] of written.entries.entries()) {
    const read = readByName.get(nameOf(entries[index]!));
    if (read?.rank !== undefined) outcome.rank = read.rank;
    if (read?.exact === false) outcome.exact = false;
  }
}

function nameOf({ board, member }: Pick<Entry, "board" | "member">): string {
  return JSON.stringify([board, member]);
}

function windowOf(rank: boolean | string): { window?: string } {
  return typeof rank === "string" ? { window: rank } : {};
}
