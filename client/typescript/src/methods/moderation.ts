/** Investigation of suspicious scores, and bans and erasures, which require the admin scope. */
import { path } from "../http/transport.js";
import { type Id, toId } from "../ids.js";
import type { Read, Reading, Schemas, Scored } from "../types.js";
import { nullIf } from "./base.js";
import { CounterMethods } from "./counters.js";

export type Explanation<S = number> = Scored<Schemas["ExplainAnswer"], S>;
export type Jumps<S = number> = Scored<Schemas["JumpsAnswer"], S> & Read;
export type Outliers<S = number> = Scored<Schemas["OutliersAnswer"], S> & Read;
export type Ban = Schemas["BanAnswer"];
/** The result of setting or lifting a ban. Pass it as `after` like any other write. */
export type BanWritten = Ban & { region: string };
/** The result of `disqualify` or `reinstate`. If `certified`, the window needs a revision. */
export type Disqualified = Schemas["DisqualificationAnswer"] & { region: string };
export type ListedDisqualification = Schemas["ListedDisqualification"];
export type Erasure = Schemas["ErasureAnswer"];
/** Selects the ban on one board; by default the global ban. */
type OnBoard = { board?: string };

export class ModerationMethods extends CounterMethods {
  /** What a member's score consists of, or why it is not ranked. */
  async explain<S = number>(
    board: string,
    member: Id,
    given: Reading = {},
  ): Promise<Explanation<S>> {
    const options = { query: { window: given.window } };
    return this.transport.read(given, "GET", path("explain", board, toId("member", member)), options, false);
  }

  /** A page of the scores that are far better than the rest, best first. */
  async outliers<S = number>(
    board: string,
    given: Reading & { limit?: number; offset?: number; profiles?: boolean } = {},
  ): Promise<Outliers<S>> {
    const { window, limit, offset, profiles } = given;
    const query = { window, limit, offset, profiles };
    return this.transport.read(given, "GET", path("boards", board, "outliers"), { query });
  }

  /** A page of the top 1,000 members that far exceed their own certified scores, or are new. */
  async jumps<S = number>(
    board: string,
    given: Reading & {
      /** The number of earlier windows; by default 8. */
      history?: number;
      /** The least improvement to flag; by default 200, or 25 if lower is better. */
      percent?: number;
      limit?: number;
      offset?: number;
      profiles?: boolean;
    } = {},
  ): Promise<Jumps<S>> {
    const { window, history, percent, limit, offset, profiles } = given;
    const query = { window, history, percent, limit, offset, profiles };
    return this.transport.read(given, "GET", path("boards", board, "jumps"), { query });
  }

  /** Hide a member on one board, or by default on all. Its scores are kept. */
  async ban(member: Id, given: OnBoard & Schemas["BanRequest"] = {}): Promise<BanWritten> {
    const body = { reason: given.reason, until: given.until };
    return this.requestWithRegion("PUT", banPath(member, given), { body });
  }

  /** Lift a member's ban on one board, or by default its global ban. */
  async unban(member: Id, given: OnBoard & { reason?: string } = {}): Promise<BanWritten> {
    const query = { reason: given.reason };
    return this.requestWithRegion("DELETE", banPath(member, given), { query });
  }

  /** A member's ban on one board, or by default its global ban. */
  async banStatus(member: Id, given: OnBoard = {}): Promise<Ban> {
    return this.request("GET", banPath(member, given));
  }

  /** Remove a member from one window, open or closed. A certified one needs `revise`. */
  async disqualify(
    board: string,
    window: string,
    member: Id,
    { reason }: { reason?: string } = {},
  ): Promise<Disqualified> {
    const where = path("boards", board, "windows", window, "disqualifications", toId("member", member));
    return this.requestWithRegion("PUT", where, { body: { reason } });
  }

  /** Undo a disqualification, or admit a member whose ban has expired to the next revision. */
  async reinstate(
    board: string,
    window: string,
    member: Id,
    { reason }: { reason?: string } = {},
  ): Promise<Disqualified> {
    const where = path("boards", board, "windows", window, "disqualifications", toId("member", member));
    return this.requestWithRegion("DELETE", where, { query: { reason } });
  }

  /** Yield all disqualifications, or those of a member, a board or one of its windows. */
  disqualifications(
    given: Reading & OnBoard & { member?: Id } = {},
  ): AsyncGenerator<ListedDisqualification> {
    const filters = { member: given.member, board: given.board };
    return this.itemsByCursor("/v1/disqualifications", "disqualifications", given, false, filters);
  }

  /** Erase a member in every region, and permanently block its name. */
  async erase(member: Id): Promise<Erasure> {
    return this.request("DELETE", path("members", toId("member", member)));
  }

  /** The progress of an erasure; null if the responding region knows of none. */
  async erasure(member: Id): Promise<Erasure | null> {
    return nullIf("not_erased", this.request("GET", path("members", toId("member", member))));
  }
}

function banPath(member: Id, { board }: OnBoard): string {
  const id = toId("member", member);
  return board == null ? path("bans", id) : path("boards", board, "bans", id);
}
