/** Reads single ranks, merged with concurrent ones into `POST /v1/ranks`. */
import { refusal } from "../errors.js";
import type { Call } from "../http/regions.js";
import { type Query, READS_PATH, type Transport } from "../http/transport.js";
import { isRange } from "../ranges.js";
import { Batcher, type PartOutcome } from "./batcher.js";

const HOLD_MS = 10;
const NEIGHBORS_MAX = 10; // a rank with more would delay the others

/** `where` and `query` are those of the request that reads this rank alone. */
type RankRead = { board: string; member: string; where: string; query: Query };

/** Whether a batch has the read's options, and they certainly mean the same in JSON as in a URL. */
export function isMergeable({ board, query }: RankRead): boolean {
  const { window, group, neighbors = 0, previous, exact, profiles, compare, details = true } = query;
  if (compare !== undefined || details !== true || typeof board !== "string") return false;
  if (isRange(window)) return false; // its computation would delay the others
  if (typeof neighbors !== "number" || !Number.isInteger(neighbors)) return false;
  if (neighbors < 0 || neighbors > NEIGHBORS_MAX) return false;
  return (
    [window, group].every((name) => name === undefined || (typeof name === "string" && name !== "")) &&
    [previous, exact, profiles].every((flag) => flag === undefined || typeof flag === "boolean")
  );
}

/** Reads ranks that wait for no write and count toward no player's limit. */
export class BatchedRanks {
  readonly #transport: Transport;
  readonly #batcher: Batcher<RankRead, object>;

  constructor(transport: Transport) {
    this.#transport = transport;
    this.#batcher = new Batcher<RankRead, object>({
      holdMs: HOLD_MS,
      sendAlone: (call, { where, query }) => transport.answer(call, "GET", where, { query }),
      sendBatch: (call, reads) => this.#readBatch(call, reads),
    });
  }

  async read(read: RankRead): Promise<any> {
    const call = this.#transport.call({ ranks: true });
    const rank = await this.#transport.activeCalls.track(() => this.#batcher.run(call, read));
    return Object.assign({}, rank, { includes_after: true });
  }

  /** Send the reads that are waiting for others. */
  release(): void {
    this.#batcher.release();
  }

  async #readBatch(call: Call, reads: RankRead[]): Promise<PartOutcome<object>[]> {
    const items = reads.map(({ board, member, query }) => {
      const { window, group, neighbors, previous, exact, profiles } = query;
      return { board, member, window, group, neighbors, previous, exact, profiles };
    });
    const response = await this.#transport.answer(call, "POST", READS_PATH, { body: { reads: items } });
    return response.reads.map((result: any) => {
      if (!result.code) return result;
      // An unranked member is common, and has the same error in a batch as alone.
      return result.code === "not_ranked" ? refusal(result) : undefined;
    });
  }
}
