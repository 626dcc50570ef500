/** The interface of outboxes, and those that are stored in memory. */
import type { Entry } from "../errors.js";
import type { Schemas } from "../types.js";

export const ENTRIES_MAX = 100_000;

/**
 * What is known about a queued entry. No region has stored it ("unsent"), or one may have, with its
 * key ("sent", the same as no mark) or without it ("keyless"). An error means that it cannot count.
 */
export type Mark = "unsent" | "sent" | "keyless" | Partial<Schemas["Problem"]>;
/** An entry with its sequence number and its mark. */
export type Row = [number, Entry] & { readonly 2?: Mark };

/** Make a row with a mark. To code that ignores marks, it is a pair. */
export function rowOf(number: number, entry: Entry, mark: Mark): Row {
  return [number, entry, mark] as unknown as Row;
}

/** A queue of unsent entries, oldest first. Use `FileOutbox`, or implement it on your database. */
export interface Outbox {
  /** The number of queued entries. */
  size(): Promise<number>;
  /**
   * Append entries atomically. They must be durable when this resolves. Store their `marks` only if
   * you implement `mark`.
   */
  put(entries: Entry[], marks?: Mark[]): Promise<void>;
  /** Up to `limit` entries after sequence number `number`. Numbers increase from 1. */
  after(number: number, limit: number): Promise<Row[]>;
  /** Remove entries that were accepted, passed to `onRefused` or discarded. */
  remove(numbers: number[]): Promise<void>;
  close(): Promise<void>;
  /**
   * Durably replace the marks of those entries that still exist. An entry whose mark is an error
   * leaves the queue: only `rejected` and `remove` still see it. Implement both methods or neither.
   */
  mark?(marks: [number, Mark][]): Promise<void>;
  /** The entries whose mark is an error. */
  rejected?(): Promise<Row[]>;
  /** The numbers of the entries with this one's board, member and actor. Avoids a scan per like. */
  numbersLike?(entry: Entry): Promise<number[]>;
  /** If processes share the outbox: become its only sender until `releaseClaim`, unless there is one. */
  claimSending?(): Promise<boolean>;
  /** False if another process has taken over the claim. Checked before each request. */
  holdsClaim?(): Promise<boolean>;
  releaseClaim?(): Promise<void>;
}

export type MarkedOutbox = Outbox & Required<Pick<Outbox, "mark" | "rejected">>;

/** The tallies, batches and queues that have entries only in memory. */
export const unsaved = new Set<{ readonly size: number }>();
// Pending work keeps Node running, except after `process.exit()` or an uncaught error.
(globalThis as any).process?.on?.("exit", () => {
  const count = [...unsaved].reduce((sum, { size }) => sum + size, 0);
  if (count) console.error(`tallyring: ${count} unsent entries may be lost; await close() before exiting`);
});

/** An in-memory outbox. */
export class MemoryOutbox implements Outbox {
  protected waiting = new Map<number, Row>();
  protected rejectedRows = new Map<number, Row>();
  protected newest = 0;

  async size(): Promise<number> {
    return this.waiting.size;
  }

  async put(entries: Entry[], marks: Mark[] = []): Promise<void> {
    for (const [index, entry] of entries.entries()) this.store(rowOf(++this.newest, entry, marks[index] ?? "sent"));
  }

  async after(number: number, limit: number): Promise<Row[]> {
    const rows: Row[] = [];
    for (const row of this.waiting.values()) {
      if (rows.length === limit) break;
      if (row[0] > number) rows.push(row);
    }
    return rows;
  }

  async numbersLike({ board, member, actor }: Entry): Promise<number[]> {
    const numbers: number[] = [];
    for (const [number, each] of this.waiting.values())
      if (each.actor == actor && each.member == member && each.board === board) numbers.push(number);
    return numbers;
  }

  async mark(marks: [number, Mark][]): Promise<void> {
    for (const row of this.marked(marks)) this.store(row);
  }

  async rejected(): Promise<Row[]> {
    return [...this.rejectedRows.values()];
  }

  async remove(numbers: number[]): Promise<void> {
    for (const number of numbers) this.forget(number);
  }

  async close(): Promise<void> {}

  /** The rows of those entries that are still queued, with their new marks. */
  protected marked(marks: [number, Mark][]): Row[] {
    return marks.flatMap(([number, mark]): Row[] => {
      const row = this.waiting.get(number);
      return row ? [rowOf(number, row[1], mark)] : [];
    });
  }

  protected store(row: Row): void {
    const [number, , mark] = row;
    if (typeof mark === "object") {
      this.waiting.delete(number);
      this.rejectedRows.set(number, row);
    } else {
      this.waiting.set(number, row);
    }
  }

  protected forget(number: number): void {
    this.waiting.delete(number);
    this.rejectedRows.delete(number);
  }
}

/** The queue of a client without an outbox. It keeps only the newest rejected entries. */
export class VolatileOutbox extends MemoryOutbox {
  override put(entries: Entry[], marks?: Mark[]): Promise<void> {
    unsaved.add(this.waiting);
    return super.put(entries, marks);
  }

  override async mark(marks: [number, Mark][]): Promise<void> {
    await super.mark(marks);
    const excess = this.rejectedRows.size - ENTRIES_MAX;
    await this.remove(excess > 0 ? [...this.rejectedRows.keys()].slice(0, excess) : []);
  }

  override async remove(numbers: number[]): Promise<void> {
    await super.remove(numbers);
    if (!this.waiting.size) unsaved.delete(this.waiting);
  }

  override async close(): Promise<void> {
    unsaved.delete(this.waiting);
  }
}

/**
 * Complete an application's outbox that stores no marks. None of its entries counts as unsent. Rejected
 * ones stay in it, and are hidden from this client's queue; the next client tries them again.
 */
export function withMarks(outbox: Outbox): MarkedOutbox {
  if (outbox.mark && outbox.rejected) return outbox as MarkedOutbox;
  const rejected = new Map<number, Row>();
  const isQueued = (number: number) => !rejected.has(number);
  const numbersLike = async (entry: Entry) => (await outbox.numbersLike!(entry)).filter(isQueued);
  return {
    size: () => outbox.size(),
    put: (entries) => outbox.put(entries),
    async after(number, limit) {
      const rows = await outbox.after(number, limit + rejected.size);
      return rows.filter(([each]) => isQueued(each)).slice(0, limit).map(([each, entry]) => [each, entry]);
    },
    async remove(numbers) {
      await outbox.remove(numbers);
      for (const number of numbers) rejected.delete(number);
    },
    close: () => outbox.close(),
    async mark(marks) {
      for (const [number, mark] of marks) {
        const [row] = await outbox.after(number - 1, 1);
        if (row?.[0] === number && typeof mark === "object") rejected.set(number, rowOf(number, row[1], mark));
      }
    },
    rejected: async () => [...rejected.values()],
    ...(outbox.numbersLike && { numbersLike }),
    ...(outbox.claimSending && { claimSending: () => outbox.claimSending!() }),
    ...(outbox.holdsClaim && { holdsClaim: () => outbox.holdsClaim!() }),
    ...(outbox.releaseClaim && { releaseClaim: () => outbox.releaseClaim!() }),
  };
}
