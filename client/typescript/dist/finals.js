// Made by `make typescript` from 8a7a4e11bd99abc2
/** Reads of certified final standings. */
import { PAGE } from "./base.js";
import { refusal } from "./errors.js";
import { ReadMethods } from "./reads.js";
import { path } from "./transport.js";
export class FinalMethods extends ReadMethods {
    /** A member's certified rank, score and band. */
    async finalRank(board, window, member, query = {}) {
        const where = path("boards", board, "windows", window, "final", member);
        return this.request("GET", where, { query });
    }
    /** A page of certified standings, overall or of a `group` such as `country:DE`. */
    async finalTop(board, window, given = {}) {
        const query = { ...given, limit: given.limit ?? 10 };
        return this.request("GET", path("boards", board, "windows", window, "final"), { query });
    }
    /** The certified and revised standings after a cursor. Deduplicate them by `id`. */
    finals(cursor, given = {}) {
        return this.request("GET", path("finals"), { query: { ...given, cursor } });
    }
    /** Yield all pages of an item of the feed; throws `final_changed` if a region has other rows. */
    async *finalPages(final, { limit = PAGE } = {}) {
        const { board, window, version, generation } = final;
        for (let offset = 0; offset < final.members; offset += limit) {
            const page = await this.finalTop(board, window, { version, generation, limit, offset });
            if (page.certificate.hash !== final.hash || (page.conflict && !final.conflict)) {
                const detail = `${window} of board ${board} has changed since the feed listed it`;
                throw refusal({ code: "final_changed", detail, status: 412, definite: true });
            }
            yield page;
        }
    }
    /** The members whose score changed after certification, and those who are banned now. */
    async lateChanges(board, window, query = {}) {
        return this.request("GET", path("boards", board, "windows", window, "late"), { query });
    }
}
