/** Reads and revisions of certified final standings. */
import { type FinalResult, type Store, consume } from "../consumer.js";
import { refusal } from "../errors.js";
import { path } from "../http/transport.js";
import { type Id, toId } from "../ids.js";
import type { Schemas, Scored } from "../types.js";
import { PAGE } from "./base.js";
import { ReadMethods } from "./reads.js";

export type FinalRank<S = number> = Scored<Schemas["FinalMemberAnswer"], S>;
export type FinalPage<S = number> = Scored<Schemas["FinalAnswer"], S>;
export type Final = Schemas["FeedFinal"];
export type Finals = Schemas["FinalsAnswer"];
export type LateChanges<S = number> = Scored<Schemas["LateAnswer"], S>;
export type Review = Schemas["ReviewAnswer"];
export type Revision<S = number> = Scored<Schemas["OverrideAnswer"], S>;
/** Selects a group and a version of final standings; by default all members and the current one. */
export type FinalReading = {
  group?: string;
  version?: number;
  generation?: number;
  profiles?: boolean;
};

export class FinalMethods extends ReadMethods {
  /** A member's certified rank, score and band. */
  async finalRank<S = number>(
    board: string,
    window: string,
    member: Id,
    query: FinalReading = {},
  ): Promise<FinalRank<S>> {
    const where = path("boards", board, "windows", window, "final", toId("member", member));
    return this.request("GET", where, { query });
  }

  /** A page of certified standings, overall or of a `group` such as `country:DE`. */
  async finalTop<S = number>(
    board: string,
    window: string,
    given: FinalReading & {
      limit?: number;
      offset?: number;
      /** Set each row's `merged`. This is slower, and meant for a review of the winners. */
      merges?: boolean;
    } = {},
  ): Promise<FinalPage<S>> {
    const query = { ...given, limit: given.limit ?? 10 };
    return this.request("GET", path("boards", board, "windows", window, "final"), { query });
  }

  /** The certified and revised standings after a cursor. Deduplicate them by `id`. */
  finals(cursor?: string, given: { board?: string; limit?: number } = {}): Promise<Finals> {
    return this.request("GET", path("finals"), { query: { ...given, cursor } });
  }

  /** Yield all pages of an item of the feed; throws `final_changed` if a region has other rows. */
  async *finalPages<S = number>(final: Final, { limit = PAGE } = {}): AsyncGenerator<FinalPage<S>> {
    const { board, window, version, generation } = final;
    for (let offset = 0; offset < final.members; offset += limit) {
      const page = await this.finalTop(board, window, { version, generation, limit, offset });
      if (page.certificate.hash !== final.hash || (page.conflict && !final.conflict)) {
        const detail = `${window} of board ${board} has changed since the feed listed it`;
        throw refusal({ code: "final_changed", detail, status: 412, definite: true });
      }
      yield page as FinalPage<S>;
    }
  }

  /**
   * Yield each member's certified result once, and again after each revision. It ends at the end of
   * the feed; call it again later. Replaced and conflicting versions and nameless rows are skipped.
   *
   * `store` keeps the cursor and the results so far, under keys that start with `name`. A result is
   * finished when you request the next one. A run starts by repeating an unfinished result with the
   * same `key`, even if its version has been replaced. Run one consumer per `name` at a time.
   *
   * If standings were deleted before this consumer finished them, it throws `final_deleted` after
   * the last result. The error's `missed` lists them, and the next run continues.
   */
  finalResults<S = number>(
    store: Store,
    { board, name = "tallyring" }: { board?: string; name?: string } = {},
  ): AsyncGenerator<FinalResult<S>> {
    return consume(this, store, name, board);
  }

  /**
   * Start a version with late entries and disqualifications. It needs the admin scope. `without`
   * lists unreachable regions or agents that need not agree. `dryRun` only returns the `changes`.
   * `currentRules` applies the board's present ties, bands and groupings. With a dry run's
   * `changes.outcome` as `expect`, it throws `final_changed` if a dry run differs now.
   */
  async revise<S = number>(
    board: string,
    window: string,
    given: {
      reason?: string;
      without?: string[];
      dryRun?: boolean;
      currentRules?: boolean;
      expect?: string;
    } = {},
  ): Promise<Revision<S>> {
    const where = path("boards", board, "windows", window, "certify");
    const { reason, without, currentRules, expect } = given;
    const body = { revise: true, reason, without, current_rules: currentRules, expect };
    const repeatable = given.dryRun === true;
    return this.transport.activeCalls.track(async () => {
      for (let comparison: string | undefined; ; ) {
        const query = { dry_run: repeatable ? "true" : undefined, comparison };
        const response = await this.request("POST", where, { body, query, repeatable });
        if (response.changes?.ready !== false) return response;
        comparison = response.changes.id;
      }
    });
  }

  /** The certified windows that are held for review or need a revision. */
  async reviews(query: { board?: string } = {}): Promise<Review[]> {
    return (await this.request("GET", path("finals", "review"), { query })).windows;
  }

  /** Release a held window, or throw `final_changed` if `hash` is outdated. It needs the admin scope. */
  async approve(
    board: string,
    window: string,
    hash: string,
    options: { generation?: number; as_is?: boolean } = {},
  ): Promise<Review> {
    const { as_is, ...query } = options;
    const where = path("boards", board, "windows", window, "approve");
    return this.request("POST", where, { body: { hash, as_is }, query, repeatable: true });
  }

  /** The members whose score changed after certification, and those who are banned now. */
  async lateChanges<S = number>(
    board: string,
    window: string,
    query: { limit?: number; offset?: number; generation?: number } = {},
  ): Promise<LateChanges<S>> {
    return this.request("GET", path("boards", board, "windows", window, "late"), { query });
  }
}
