/** Reads of current ranks, counters, likes and stored results. */
import { isMergeable } from "../batching/batched-ranks.js";
import { type Refused, invalid, late, refusal } from "../errors.js";
import { MAY_CHANGE, type Query, READS_PATH, path, search } from "../http/transport.js";
import { type Id, type WithAnyIds, type WithIds, toId, withIds } from "../ids.js";
import type { After, Read, Reading, Schemas, Score, Scored } from "../types.js";
import { PAGE } from "./base.js";
import type { FinalRank } from "./finals.js";
import { WriteMethods } from "./writes.js";

export type Rank<S = number> = Scored<Schemas["MemberAnswer"], S> & Read;
export type Page<S = number> = Scored<Schemas["PageAnswer"], S> & Read;
export type Among<S = number> = Scored<Schemas["AmongAnswer"], S> & Read;
/** One read of a batch: the rank of `member`, the ranks among `members`, or the top `limit`. */
export type ReadRequest = WithAnyIds<Schemas["Read"]>;
type CheckedRead = WithIds<Schemas["Read"]>;
export type ReadResult<S = number> = Page<S> | Rank<S> | Among<S> | FinalRank<S> | Refused;
/** The result of each read, by its fields. A read of unknown kind has any `ReadResult`. */
export type ReadResults<R extends ReadRequest[], S = number> = {
  [K in keyof R]: ResultOf<R[K], S> | Refused;
};
type ResultOf<R, S> = R extends { final: true }
  ? FinalRank<S>
  : R extends { members: Id[] }
    ? Among<S>
    : R extends { member: Id } & Without<"final">
      ? Rank<S>
      : unknown extends R[keyof R & "member"] // the optional `member` of a `ReadRequest`
        ? ReadResult<S>
        : R extends Without<"member" | "members" | "final">
          ? Page<S>
          : ReadResult<S>;
type Without<Field extends string> = { board: string } & { [F in Field]?: false | null };
/** Rejects misspelled fields, which TypeScript would accept in an inferred type. */
type KnownFields<R> = R & Record<Exclude<keyof R, keyof ReadRequest>, never>;
export type ScoreRank<S = number> = Scored<Schemas["ScoreRankAnswer"], S> & Read;
export type MemberRanks<S = number> = Scored<Schemas["MemberRanksAnswer"], S> & Read;
export type GroupSize = Schemas["GroupSize"];
export type StoredResult<S = number> = Scored<Schemas["ResultAnswer"], S>;
/** Open `region + url`, or use the agent's public address instead of `region`. */
export type LiveUrl = Schemas["LiveUrlAnswer"] & { region: string };
/** Options of reads that return rows. With `profiles`, each row has a `profile`, or null. */
export type ReadingRows = Reading & { profiles?: boolean };
/** `group` is `"country:DE"`, or for a member's rank just the grouping, such as `"league"`. */
export type ReadingGroup = ReadingRows & { group?: string };
/** `compare` adds `compared_rank`: from `"yesterday"`, or a certified window such as `"previous"`. */
export type Comparing = { compare?: string };
export type RankReading = ReadingGroup & Comparing & {
  /** The number of neighbors on each side. */
  around?: number;
  /** Add the member's rank in the previous window. */
  previous?: boolean;
  /** False allows an estimate far down a sharded board, and true forbids one. */
  exact?: boolean;
  /** False is faster: it omits `data` and rounds `reached_at`. */
  details?: boolean;
};

export class ReadMethods extends WriteMethods {
  /** A member's rank. Throws the code `not_ranked` if it has no score in the window. */
  async rank<S = number>(
    board: string,
    member: Id,
    given: RankReading = {},
  ): Promise<Rank<S>> {
    const { around, previous, exact, details } = given;
    const query = Object.assign(rowOptions(given), { neighbors: around, previous, exact, details });
    member = toId("member", member);
    const where = path("boards", board, "entries", member);
    const read = { board, member, where, query };
    if (this.mayMerge() && given.after === undefined && isMergeable(read)) return this.batchedRanks.read(read);
    return this.transport.read(given, "GET", where, { query });
  }

  /** A member's scores and ranks on up to 100 boards with a name prefix. Pass `next` as `cursor` to continue. */
  async memberRanks<S = number>(
    member: Id,
    given: Reading & { prefix?: string; limit?: number; cursor?: string | null; exact?: boolean } = {},
  ): Promise<MemberRanks<S>> {
    const { prefix, window, limit, exact } = given;
    const query = { prefix, window, limit, exact, cursor: given.cursor ?? undefined };
    return this.transport.read(given, "GET", path("ranks", toId("member", member)), { query });
  }

  /** The rank that a score would have, without writing it. */
  async rankOfScore<S = number>(
    board: string,
    score: Score,
    given: Reading = {},
  ): Promise<ScoreRank<S>> {
    const columns = Object.entries(score).map(([name, value]) => `${name}=${value}`);
    const query = { window: given.window, score: typeof score === "object" ? `${columns}` : score };
    return this.transport.read(given, "GET", path("boards", board, "rank"), { query });
  }

  /**
   * The best `limit` members, skipping `offset`. `groupOf` selects a member's own `group`.
   *
   * `maxAgeMs` reuses a page that this client requested so recently. New scores and bans then appear
   * that much later. A call with `after` always sends a request.
   */
  async top<S = number>(
    board: string,
    given: ReadingGroup & Comparing & { limit?: number; offset?: number; groupOf?: Id; maxAgeMs?: number } = {},
  ): Promise<Page<S>> {
    const { offset, groupOf, maxAgeMs = 0 } = given;
    if (typeof maxAgeMs !== "number" || !(maxAgeMs >= 0)) throw invalid("maxAgeMs", "a number, 0 or more", maxAgeMs);
    const query = Object.assign(rowOptions(given), { limit: given.limit ?? 10, offset }, withIds({ group_of: groupOf }));
    const where = path("boards", board, "entries");
    const read = () => this.transport.read(given, "GET", where, { query });
    if (given.after !== undefined) return read();
    this.started(); // a closed client returns no kept pages either
    return this.sharedPages.get(where + search(query), read, maxAgeMs, this.mayMerge());
  }

  /** Yield all pages, best first. A member whose score does not change appears once. */
  async *pages<S = number>(
    board: string,
    given: ReadingGroup & Comparing & { limit?: number } = {},
  ): AsyncGenerator<Page<S>> {
    const limit = given.limit ?? PAGE;
    let page = await this.top<S>(board, { ...given, limit });
    yield page;
    // `previous:day` changes its meaning at midnight.
    const options = { ...rowOptions(given), compare: page.compared?.window ?? given.compare };
    while (page.next !== null) {
      const query = { ...options, window: page.window, limit, cursor: page.next };
      page = await this.transport.read({}, "GET", path("boards", board, "entries"), { query });
      yield page;
    }
  }

  /** Yield the top page now and on every change, failing over between regions. */
  async *live<S = number>(
    board: string,
    given: ReadingGroup & Comparing & { limit?: number } = {},
  ): AsyncGenerator<Page<S>> {
    const query = { ...rowOptions(given), limit: given.limit ?? 10 };
    yield* this.transport.stream(path("boards", board, "live"), query, given.after);
  }

  /** A short-lived URL of the `live` stream that a browser can open without a token. */
  async liveUrl(
    board: string,
    given: Omit<ReadingGroup, "after"> & Comparing & { limit?: number } = {},
  ): Promise<LiveUrl> {
    const query = { ...rowOptions(given), limit: given.limit };
    return this.requestWithRegion("POST", path("boards", board, "live"), { query });
  }

  /** Yield the groups of a grouping with their sizes, in the order of their values. */
  async *groups(board: string, grouping: string, given: Reading = {}): AsyncGenerator<GroupSize> {
    yield* this.itemsByCursor(path("boards", board, "groups", grouping), "groups", given, true);
  }

  /** Up to 5,000 members, ranked among themselves: friends, a clan. */
  async among<S = number>(
    board: string,
    members: Id[],
    given: ReadingRows & Comparing = {},
  ): Promise<Among<S>> {
    const options = { body: withIds({ members }), query: rowOptions(given) };
    return this.transport.read(given, "POST", path("boards", board, "among"), options);
  }

  /** Send up to 100 reads in one request. A read that fails is returned as its error. */
  read<S = number, R extends CheckedRead[] = CheckedRead[]>(
    reads: [...{ [K in keyof R]: KnownFields<R[K]> }],
    given?: Omit<ReadingRows, "window">,
  ): Promise<ReadResults<R, S> & ReadResult<S>[]>;
  /** The same, for reads whose kinds are not known at compile time. */
  read<S = number>(reads: CheckedRead[], given?: Omit<ReadingRows, "window">): Promise<ReadResult<S>[]>;
  async read(reads: CheckedRead[], given: Omit<ReadingRows, "window"> = {}): Promise<unknown[]> {
    const body = { reads: reads.map(withIds) };
    const options = { body, query: { profiles: given.profiles || undefined } };
    const batch = await this.transport.read(given, "POST", READS_PATH, options);
    const { includes_after } = batch;
    return batch.reads.map((result: any) => {
      if (!result.code) return { ...result, includes_after };
      return !includes_after && MAY_CHANGE.includes(result.code) ? late() : refusal(result);
    });
  }

  /** A counter's value; 0 if it was never written. */
  async counter(name: Id, given: After = {}): Promise<number> {
    return (await this.transport.read(given, "GET", path("counters", toId("name", name)), {}, false)).value;
  }

  /** Yield the actors who like a member, in name order. `rank` returns their count as `score`. */
  async *likes(board: string, member: Id, given: Reading = {}): AsyncGenerator<string> {
    yield* this.itemsByCursor(path("boards", board, "actors", toId("member", member)), "actors", given);
  }

  /** Whether an actor likes a member. */
  async isLiked(
    board: string,
    member: Id,
    actor: Id,
    given: Reading = {},
  ): Promise<boolean> {
    const where = path("boards", board, "actors", toId("member", member), toId("actor", actor));
    const options = { query: { window: given.window } };
    return (await this.transport.read(given, "GET", where, options, false)).present;
  }

  /** Yield a member's results on a board with `results: "keep"`, in key order. */
  async *results<S = number>(
    board: string,
    member: Id,
    given: Reading = {},
  ): AsyncGenerator<StoredResult<S>> {
    yield* this.itemsByCursor(path("boards", board, "results", toId("member", member)), "results", given);
  }
}

/** The query of a read that returns rows. */
function rowOptions(given: ReadingGroup & Comparing): Query {
  const { window, group, compare } = given;
  return { window, group, compare, profiles: given.profiles || undefined };
}
