/**
 * Tallyring client for Node and browsers, with the methods and retry rules of the Python client.
 * Response types are generated from the OpenAPI document (api.d.ts).
 *
 * `client.add("trophies", "ann", 3)` takes these steps:
 *
 * 1. methods/writes.ts builds an entry, whose time and key stay the same in every retry.
 * 2. batching/sender.ts sends it, in one request with concurrent writes if there are any.
 * 3. http/transport.ts makes attempts in one region after another, until an agent responds.
 * 4. If no region accepts it and the client has an outbox, outbox/delivery.ts sends it later.
 *
 * host/ has the clock, the timers and the limits of serverless hosts. tls.ts and file-outbox.ts are
 * separate entry points, because they import Node's modules.
 *
 * Each group of methods has its own file in methods/. A class can have only one parent, so the
 * groups form a chain from base.ts to boards.ts; each uses only `BaseClient`.
 */
import { BoardMethods } from "./methods/boards.js";

export type { Settings } from "./methods/base.js";
export type { Board, BoardChanges, Definition, FamilyBoard, WindowState } from "./methods/boards.js";
export type { FinalResult, Store } from "./consumer.js";
export type { Corrected, Correction, Merged, Retracted } from "./methods/corrections.js";
export type { CounterChange, CounterValue, ListedScore, Lookup } from "./methods/counters.js";
export type { PeriodScore, Periods } from "./methods/counters.js";
export type { OnLate, OnRefused, Tally } from "./outbox/delivery.js";
export { rowOf } from "./outbox/outbox.js";
export type { Mark, Outbox } from "./outbox/outbox.js";
export type { Entry, Rejection } from "./errors.js";
export { BadCertificate, EntriesRejected, OutboxFull, Overloaded, Refused, TallyringError, Unreachable } from "./errors.js";
export type { Fetch } from "./http/fetch-http.js";
export type { Final, FinalPage, FinalRank, FinalReading, Finals, LateChanges } from "./methods/finals.js";
export type { Review, Revision } from "./methods/finals.js";
export type { Id, WithIds } from "./ids.js";
export type { Imported } from "./importing.js";
export type { MemberTier, TierWritten, TiersWritten } from "./methods/leagues.js";
export type {
  Ban,
  BanWritten,
  Disqualified,
  Erasure,
  Explanation,
  Jumps,
  ListedDisqualification,
  Outliers,
} from "./methods/moderation.js";
export type { ListedProfile, MemberProfile, Profile } from "./methods/profiles.js";
export type { ProfileWritten, ProfilesWritten } from "./methods/profiles.js";
export type { Among, GroupSize, LiveUrl, MemberRanks, Page, Rank, ScoreRank, StoredResult } from "./methods/reads.js";
export type {
  Comparing,
  RankReading,
  ReadRequest,
  ReadResult,
  ReadResults,
  ReadingGroup,
  ReadingRows,
} from "./methods/reads.js";
export type { WrittenEntries } from "./batching/sender.js";
export type { Reading, Score, Written } from "./types.js";
export type { Ranking } from "./batching/write-ranks.js";
export type { Writing } from "./methods/writes.js";

/**
 * Tallyring client. `urls` lists agents, nearest first. The client fails over in this order and
 * returns to the first when it recovers.
 */
export class Client extends BoardMethods {}
