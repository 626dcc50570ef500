/** Feeds, histories and lists of counts, and changes of counters other than increments. */
import { path } from "../http/transport.js";
import { type Id, toId, withIds } from "../ids.js";
import type { After, Read, Reading, Schemas, Scored } from "../types.js";
import { type Correction, CorrectionMethods } from "./corrections.js";

export type Lookup<S = number> = Scored<Schemas["LookupAnswer"], S> & Read;
export type PeriodScore<S = number> = Scored<Schemas["PeriodScore"], S>;
export type ListedScore<S = number> = Scored<Schemas["ListedScore"], S>;
export type CounterValue = Schemas["CounterValue"];
/** The result of setting or deleting a counter. Pass it as `after` like any other write. */
export type CounterChange = Schemas["CounterChange"] & { region: string };
/**
 * `start` and `end` are inclusive: times, dates such as "2026-12-01" in the window's zone, or window
 * IDs. `limit` keeps only the last periods; by default 30 if there is no `start`, and at most 1,000.
 */
export type Periods = Reading & { start?: Bound; end?: Bound; limit?: number };
type Bound = Date | number | string;
type Ordered = Omit<Correction, "window">;

export class CounterMethods extends CorrectionMethods {
  /** Read a feed: the scores of up to 100 members, and whether `actor` likes each. */
  async lookup<S = number>(
    board: string,
    members: Id[],
    given: Reading & { actor?: Id | null | undefined } = {},
  ): Promise<Lookup<S>> {
    const options = { query: { window: given.window }, body: withIds({ members, actor: given.actor }) };
    return this.transport.read(given, "POST", path("boards", board, "lookup"), options);
  }

  /** A member's score in each period of a window such as "day", oldest first. */
  async history<S = number>(board: string, member: Id, given: Periods = {}): Promise<PeriodScore<S>[]> {
    const [start, end] = [given.start, given.end].map((at) => (at instanceof Date ? at.getTime() : at));
    const query = { window: given.window, start, end, limit: given.limit };
    const where = path("boards", board, "history", toId("member", member));
    return (await this.transport.read(given, "GET", where, { query }, false)).periods;
  }

  /**
   * Yield scores in name order. Unlike `pages`, this skips no member while scores change. With
   * `generation`, this also reads a board that was retired or reset, until it is deleted.
   */
  async *listScores<S = number>(
    board: string,
    given: Reading & { prefix?: string; generation?: number } = {},
  ): AsyncGenerator<ListedScore<S>> {
    const filters = { prefix: given.prefix, generation: given.generation };
    yield* this.itemsByCursor(path("boards", board, "scores"), "scores", given, false, filters);
  }

  /** The values of up to 100 counters, by name; 0 for one that was never written. */
  async counters(names: Id[], given: After = {}): Promise<Record<string, number>> {
    const [where, body] = [path("boards", "counters", "lookup"), withIds({ members: names })];
    const { scores }: Lookup = await this.transport.read(given, "POST", where, { body }, false);
    return Object.fromEntries(scores.map((row) => [row.member, row.score ?? 0]));
  }

  /** Yield each counter that begins with `prefix`, in name order. */
  async *listCounters(prefix = "", given: After = {}): AsyncGenerator<CounterValue> {
    yield* this.itemsByCursor(path("counters"), "counters", given, false, { prefix });
  }

  /** Set a counter; concurrent increments are added. It is never queued in the outbox. */
  async setCounter(name: Id, value: number, options: Ordered = {}): Promise<CounterChange> {
    const body = { ...this.identified(options), value };
    return this.requestWithRegion("PUT", path("counters", toId("name", name)), { body });
  }

  /** Like `setCounter` with 0, and the counter is not listed until it counts again. */
  async deleteCounter(name: Id, options: Ordered = {}): Promise<CounterChange> {
    const query = this.identified(options);
    return this.requestWithRegion("DELETE", path("counters", toId("name", name)), { query });
  }
}
