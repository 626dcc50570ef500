/** Corrections, merges, retractions and imports of scores. They are retried, but never queued. */
import { defaultTimes } from "../default-times.js";
import { path, sought } from "../http/transport.js";
import { type Id, type WithAnyIds, type WithIds, toId } from "../ids.js";
import { type Imported, type Rows, importRows } from "../importing.js";
import { randomKey } from "../outbox/delivery.js";
import type { After, Schemas, Score, Scored } from "../types.js";
import { LeagueMethods } from "./leagues.js";

/** The result of setting or removing a score. Pass it as `after` like any other write. */
export type Corrected<S = number> = Scored<Schemas["CorrectionAnswer"], S> & { region: string };
/** Corrections are ordered by `at`, then `key`. They are never queued in the outbox. */
export type Correction = WithAnyIds<CheckedCorrection>;
type CheckedCorrection = { window?: string; reason?: string; at?: number | string; key?: Id };
/** The result of retracting a result. Pass it as `after` like any other write. */
export type Retracted<S = number> = Scored<Schemas["RetractionAnswer"], S> & { region: string };
/** The result of a merge. Pass it as `after` like any other write. */
export type Merged = Schemas["MergeAnswer"] & { region: string };

export class CorrectionMethods extends LeagueMethods {
  private readonly lastCorrection = { us: 0 };

  /** Remove a member's score from one window, or by default from all open windows. */
  async removeScore<S = number>(
    board: string,
    member: Id,
    options: CheckedCorrection = {},
  ): Promise<Corrected<S>> {
    member = toId("member", member);
    const query = this.identified(options, defaultTimes.current(board, member));
    return this.requestWithRegion("DELETE", path("boards", board, "entries", member), { query });
  }

  /**
   * Set a score in one window. Requires the admin scope. `window` is required if the board has
   * several. The score keeps its `data` unless that is given; `null` removes it.
   */
  async setScore<S = number>(
    board: string,
    member: Id,
    score: Score,
    options: CheckedCorrection & { reason: string; data?: unknown },
  ): Promise<Corrected<S>> {
    member = toId("member", member);
    const { window, ...fields } = this.identified(options, defaultTimes.current(board, member));
    const where = path("boards", board, "entries", member);
    return this.requestWithRegion("PUT", where, { query: { window }, body: { ...fields, score } });
  }

  /**
   * Move a member's scores in open windows to another, such as a guest's to a user. Call it again
   * after an error; a repeat moves only what is new. `after` waits for the member's last write.
   */
  async mergeMember(
    member: Id,
    options: { into: Id; boards?: readonly string[]; dryRun?: boolean } & After,
  ): Promise<Merged> {
    const body = { into: toId("into", options.into), boards: options.boards };
    const query = { dry_run: options.dryRun, after: sought(options.after).position };
    return this.requestWithRegion("POST", path("members", toId("member", member), "merge"), { body, query });
  }

  /** Permanently retract a result on a `results: "keep"` board. Requires the admin scope. */
  async retractResult<S = number>(
    board: string,
    member: Id,
    key: Id,
  ): Promise<Retracted<S>> {
    return this.requestWithRegion("DELETE", path("boards", board, "results", toId("member", member), toId("key", key)), {});
  }

  /**
   * Import current scores into one window. Requires the admin scope. Rejected rows are returned in
   * `refused`. After an error, earlier rows may be stored; repeating an import counts each once.
   */
  async importScores(
    board: string,
    rows: Rows<WithIds<Schemas["ImportedScore"]>>,
    { window = "all", dryRun = false } = {},
  ): Promise<Imported> {
    return this.transport.activeCalls.track(() => importRows(this.importer(board, "scores", dryRun), rows, window));
  }

  /** Like `importScores`, for dated results on `best`, `latest` and result-keeping boards. */
  async importResults(
    board: string,
    rows: Rows<WithIds<Schemas["ImportedResult"]>>,
    { dryRun = false } = {},
  ): Promise<Imported> {
    return this.transport.activeCalls.track(() => importRows(this.importer(board, "results", dryRun), rows, null));
  }

  /** Fix `at` and `key` for all retries. Keys increase, to order calls with an equal `at`. */
  protected identified(options: CheckedCorrection, defaultAt = Date.now()): CheckedCorrection & { key: string } {
    this.lastCorrection.us = Math.max(this.lastCorrection.us + 1, Date.now() * 1_000);
    const key = options.key ?? `${this.lastCorrection.us}-${randomKey()}`;
    return { ...options, at: options.at ?? defaultAt, key: toId("key", key) };
  }

  private importer(board: string, kind: string, dryRun: boolean) {
    const where = path("boards", board, "import", kind);
    return (entries: object[], window?: string) =>
      this.request("POST", where, { body: { entries }, query: { window, dry_run: dryRun } });
  }
}
