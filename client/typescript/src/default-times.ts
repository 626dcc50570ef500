/**
 * Chooses the default `at` of entries, by the rules of client/tallyring/default_times.py. On a `latest`
 * board the later `at` wins, and with equal times the higher score. Groups behave alike. So two calls
 * in one millisecond need different times.
 */
import type { Entry } from "./errors.js";

const LEAD_MAX_MS = 10_000; // ahead of the clock; it orders the largest write, and agents allow a minute

/** Remembers a member's last time only until the clock has passed it. */
export class DefaultTimes {
  /** `groups` is JSON. */
  readonly #last = new Map<string, { atMs: number; groups: string | undefined }>();
  #prunedAtMs = 0;

  get size(): number {
    return this.#last.size;
  }

  /** The time of a new entry. Only a score or a change of groups must be later than the last one. */
  next(entry: Entry): number {
    const nowMs = Date.now();
    if (entry.score == null && entry.groups == null) return nowMs;
    this.#prune(nowMs);
    const name = nameOf(entry.board, entry.member);
    const groups = JSON.stringify(entry.groups);
    const last = this.#last.get(name);
    const stepMs = entry.score != null || groups !== last?.groups ? 1 : 0;
    const atMs = last ? limited(last.atMs + stepMs, nowMs) : nowMs;
    this.#last.set(name, { atMs, groups });
    return atMs;
  }

  /** The time of a correction, which must override the member's last entry. */
  current(board: string, member: string): number {
    return limited(this.#last.get(nameOf(board, member))?.atMs ?? -Infinity, Date.now());
  }

  #prune(nowMs: number): void {
    if (nowMs === this.#prunedAtMs) return;
    this.#prunedAtMs = nowMs;
    for (const [name, { atMs }] of this.#last) if (atMs < nowMs) this.#last.delete(name);
  }
}

/** Shared by all clients of the process. */
export const defaultTimes = new DefaultTimes();

const nameOf = (board: string, member: string): string => `${board}\n${member}`;
const limited = (atMs: number, nowMs: number): number => Math.min(Math.max(atMs, nowMs), nowMs + LEAD_MAX_MS);
