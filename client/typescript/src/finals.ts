/** Reads of certified final standings. */
import { PAGE } from "./base.js";
import { refusal } from "./errors.js";
import { ReadMethods } from "./reads.js";
import { path } from "./transport.js";
import type { Schemas, Scored } from "./types.js";

export type FinalRank<S = number> = Scored<Schemas["FinalMemberAnswer"], S>;
export type FinalPage<S = number> = Scored<Schemas["FinalAnswer"], S>;
export type Final = Schemas["FeedFinal"];
export type Finals = Schemas["FinalsAnswer"];
export type LateChanges<S = number> = Scored<Schemas["LateAnswer"], S>;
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
    member: string,
    query: FinalReading = {},
  ): Promise<FinalRank<S>> {
    const where = path("boards", board, "windows", window, "final", member);
    return this.request("GET", where, { query });
  }

  /** A page of certified standings, overall or of a `group` such as `country:DE`. */
  async finalTop<S = number>(
    board: string,
    window: string,
    given: FinalReading & { limit?: number; offset?: number } = {},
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

  /** The members whose score changed after certification, and those who are banned now. */
  async lateChanges<S = number>(
    board: string,
    window: string,
    query: { limit?: number; offset?: number; generation?: number } = {},
  ): Promise<LateChanges<S>> {
    return this.request("GET", path("boards", board, "windows", window, "late"), { query });
  }
}
