/** Sends entries to the write routes, by the rules of client/tallyring/_batching/sender.py. */
import { type Entry, Refused, Unreachable, passes, refusal } from "../errors.js";
import { nowMs } from "../host/timer.js";
import type { Call } from "../http/regions.js";
import { type Guard, type Transport, path } from "../http/transport.js";
import type { Schemas, Written } from "../types.js";
import { Batcher, type PartOutcome } from "./batcher.js";
import { SHARDS_MAX, shardCount, shardOf } from "./shards.js";
import { rankQuery } from "./write-ranks.js";

type WriteAnswer = Schemas["WriteAnswer"];
/** A successful response, and the URL of the region that sent it. */
type Receipt = { response: Pick<WriteAnswer, "entries" | "position" | "refused">; region: string };
/** The result of a write of several entries. Pass it as `after` like any other write. */
export type WrittenEntries<S = number> = Pick<Written, "position" | "region" | "queued"> & {
  entries: Written<S>[];
};

const KEYLESS_MS = 60_000; // how long to remember that a board rejects keys
const BOARDS_MAX = 10_000; // the most keyless boards to remember
const HOLD_MS = 20; // the longest that a write waits to be merged with others
const ENTRIES_PATH = "/v1/entries";

/** The progress of one write. With shards, an agent can accept only some of its entries. */
export class PendingWrite {
  readonly #entries: Entry[];
  readonly #accepted = new Map<Entry, Written<any>>();
  readonly #positions: string[] = [];
  #region = "";

  /** Each entry must be a distinct object. With `rank`, its requests return ranks. */
  constructor(
    entries: Entry[],
    public rank: boolean | string = false,
  ) {
    this.#entries = entries;
  }

  get isSingle(): boolean {
    return this.#entries.length === 1;
  }

  /** The entries that no region has acknowledged. */
  get pending(): Entry[] {
    return this.#entries.filter((entry) => !this.#accepted.has(entry));
  }

  /** Record the response to a request with the pending entries. */
  accept({ response: { entries, position }, region }: Receipt): void {
    for (const [index, entry] of this.pending.entries()) {
      const outcome = entries[index];
      if (outcome !== null) this.#accepted.set(entry, Object.assign({}, outcome, { position, region }));
    }
    this.#positions.push(position);
    this.#region = region;
  }

  /** The outcome, in which pending entries are reported as queued. */
  result(): WrittenEntries<any> {
    const entries = this.#entries.map(
      (entry) => this.#accepted.get(entry) ?? { member: entry.member, score: {}, queued: true },
    );
    if (this.pending.length) return { entries, queued: true };
    // Each response covers different shards.
    return { entries, position: this.#positions.join(), region: this.#region };
  }
}

/** Sends entries, without their keys on `trend` boards, which reject them. */
export class Sender {
  readonly #transport: Transport;
  readonly #keylessUntil = new Map<string, number>(); // by board
  readonly #batchers = new Map<number, Batcher<Entry, Receipt>>(); // by shard
  #shardCount = SHARDS_MAX;

  constructor(
    transport: Transport,
    readonly mayMerge: () => boolean,
    readonly retryRateLimited = true,
  ) {
    this.#transport = transport;
  }

  /** Send the pending entries until none is left, or throw why that failed. */
  async send(write: PendingWrite, waitMaxMs: number, ack: string): Promise<void> {
    const options = { waitMaxMs, writes: true, retryRateLimited: this.retryRateLimited };
    let call = this.#transport.call(options);
    let isDefinite = true; // no attempt has stored anything
    for (let entries = write.pending; entries.length; entries = write.pending) {
      const documents = entries.map((entry) => this.#document(entry));
      // After `not_replicated`, a retry without a key would certainly count twice.
      call.repeatable = ack === "local" || documents.every((document) => "key" in document);
      try {
        const isPlain = ack === "local" && write.isSingle && !write.rank;
        const isMerged = isPlain && this.mayMerge() && isMergeable(documents[0]!);
        const receipt = await (isMerged ? this.#merge(call, documents[0]!) : this.#post(call, documents, ack, write.rank));
        const { position, refused } = receipt.response;
        this.#shardCount = shardCount(position);
        write.accept(receipt);
        isDefinite = false;
        if (refused?.length) call.failed(call.region, decisive(refused));
      } catch (error) {
        if (error instanceof Unreachable) error.definite &&= isDefinite;
        if (!(error instanceof Refused)) throw error;
        error.problem.definite = isDefinite &&= error.problem.definite === true;
        if (!this.#dropsKeys(entries, error)) throw error;
        // The old call would throw this error again at its deadline.
        call = this.#transport.call({ ...options, timeoutMs: call.endsAt - nowMs() });
      }
    }
  }

  /** Send the writes that are waiting for others. */
  release(): void {
    for (const batcher of this.#batchers.values()) batcher.release();
  }

  /** Send entries from the outbox. Each is accepted or rejected independently. */
  async sendQueued(entries: Entry[], guard: Guard): Promise<(Schemas["EntryAnswer"] | Refused)[]> {
    const documents = entries.map((entry) => this.#document(entry));
    const options = { body: { entries: documents }, query: { partial: "true" }, kind: "outbox" as const };
    try {
      const call = this.#transport.call({ writes: true });
      const answer: WriteAnswer = await this.#transport.answer(call, "POST", ENTRIES_PATH, options, guard);
      const refused = new Map(answer.refused?.map((its) => [its.index, its]));
      return entries.map((entry, index) => {
        const problem = refused.get(index);
        if (!problem) return answer.entries[index]!;
        const isResent = problem.code === "no_keys" && this.#dropsKey(entry); // by the next pass
        return refusal(isResent ? { code: "not_counted" } : problem);
      });
    } catch (error) {
      if (!(error instanceof Refused) || !["malformed", "too_large"].includes(error.code))
        throw error;
      if (entries.length === 1) return [error]; // one entry can invalidate the whole request
      const half = entries.length >> 1;
      return [
        ...(await this.sendQueued(entries.slice(0, half), guard)),
        ...(await this.sendQueued(entries.slice(half), guard)),
      ];
    }
  }

  /** Only members of one shard are merged, so each gets that shard's position and waits for no other. */
  #merge(call: Call, document: Entry): Promise<Receipt> {
    const shard = shardOf(document.member, this.#shardCount);
    let batcher = this.#batchers.get(shard);
    if (!batcher) {
      batcher = new Batcher<Entry, Receipt>({
        holdMs: HOLD_MS,
        sendAlone: (alone, entry) => this.#post(alone, [entry], "local", false),
        sendBatch: (batch, entries) => this.#postBatch(batch, entries),
      });
      this.#batchers.set(shard, batcher);
    }
    return batcher.run(call, document);
  }

  async #post(call: Call, entries: Entry[], ack: string, rank: boolean | string): Promise<Receipt> {
    const query = { ack: ack === "local" ? undefined : ack, ...rankQuery(rank, call.endsAt) };
    let where = ENTRIES_PATH;
    let body: object = { entries };
    if (entries.length === 1) {
      const { board, ...row } = entries[0]!;
      where = path("boards", board, "entries");
      body = row;
    }
    const response = await this.#transport.answer(call, "POST", where, { body, query });
    return { response, region: call.region.url };
  }

  /** Send the entries of several calls. Each is accepted or rejected independently. */
  async #postBatch(call: Call, entries: Entry[]): Promise<PartOutcome<Receipt>[]> {
    const options = { body: { entries }, query: { partial: "true" } };
    const response: WriteAnswer = await this.#transport.answer(call, "POST", ENTRIES_PATH, options);
    for (const problem of response.refused ?? []) {
      if (!problem.definite) call.note(new Unreachable(problem.detail));
    }
    const { position } = response;
    return response.entries.map((outcome) =>
      outcome ? { response: { position, entries: [outcome] }, region: call.region.url } : undefined,
    );
  }

  #document(entry: Entry): Entry {
    const isKeyless = nowMs() < (this.#keylessUntil.get(entry.board) ?? -Infinity);
    if (entry.add === undefined || !isKeyless) return entry;
    const { key, ...rest } = entry;
    return rest;
  }

  /** Apply `#dropsKey` to the entries that a `no_keys` error names. */
  #dropsKeys(entries: Entry[], { code, problem }: Refused): boolean {
    if (code !== "no_keys") return false;
    const rejected = (problem.errors ?? [{ index: 0, code }]).filter((each) => each.code === code);
    return rejected.map(({ index }) => this.#dropsKey(entries[index]!)).includes(true);
  }

  /** Remember that an entry's board rejects keys. False if resending the entry cannot help. */
  #dropsKey(entry: Entry): boolean {
    if (entry.add === undefined) return false;
    if (this.#keylessUntil.size >= BOARDS_MAX) this.#keylessUntil.clear();
    this.#keylessUntil.set(entry.board, nowMs() + KEYLESS_MS);
    return true;
  }
}

/** A batch can be sent again only if it has keys, and likes must keep their order. */
function isMergeable(document: Entry): boolean {
  return "key" in document && document.actor == null;
}

/** The error that decides what follows a partial write: permanent first, then unknown outcomes. */
function decisive(errors: Schemas["EntryProblem"][]): Refused {
  const priority = (error: Refused): number =>
    ["rate_limited", "no_keys", "not_counted"].indexOf(error.code) * 2 + Number(passes(error));
  const error = errors
    .map((problem) => refusal({ ...problem, errors }))
    .reduce((first, each) => (priority(each) < priority(first) ? each : first));
  error.problem.definite = errors.every((each) => each.definite);
  return error;
}
