// Made by `make typescript` from efc28b1339e707cf
/** Corrections, merges, retractions and imports of scores. They are retried, but never queued. */
import { defaultTimes } from "../default-times.js";
import { path, sought } from "../http/transport.js";
import { toId } from "../ids.js";
import { importRows } from "../importing.js";
import { randomKey } from "../outbox/delivery.js";
import { LeagueMethods } from "./leagues.js";
export class CorrectionMethods extends LeagueMethods {
    lastCorrection = { us: 0 };
    /** Remove a member's score from one window, or by default from all open windows. */
    async removeScore(board, member, options = {}) {
        member = toId("member", member);
        const query = this.identified(options, defaultTimes.current(board, member));
        return this.requestWithRegion("DELETE", path("boards", board, "entries", member), { query });
    }
    /**
     * Set a score in one window. Requires the admin scope. `window` is required if the board has
     * several. The score keeps its `data` unless that is given; `null` removes it.
     */
    async setScore(board, member, score, options) {
        member = toId("member", member);
        const { window, ...fields } = this.identified(options, defaultTimes.current(board, member));
        const where = path("boards", board, "entries", member);
        return this.requestWithRegion("PUT", where, { query: { window }, body: { ...fields, score } });
    }
    /**
     * Move a member's scores in open windows to another, such as a guest's to a user. Call it again
     * after an error; a repeat moves only what is new. `after` waits for the member's last write.
     */
    async mergeMember(member, options) {
        const body = { into: toId("into", options.into), boards: options.boards };
        const query = { dry_run: options.dryRun, after: sought(options.after).position };
        return this.requestWithRegion("POST", path("members", toId("member", member), "merge"), { body, query });
    }
    /** Permanently retract a result on a `results: "keep"` board. Requires the admin scope. */
    async retractResult(board, member, key) {
        return this.requestWithRegion("DELETE", path("boards", board, "results", toId("member", member), toId("key", key)), {});
    }
    /**
     * Import current scores into one window. Requires the admin scope. Rejected rows are returned in
     * `refused`. After an error, earlier rows may be stored; repeating an import counts each once.
     */
    async importScores(board, rows, { window = "all", dryRun = false } = {}) {
        return this.transport.activeCalls.track(() => importRows(this.importer(board, "scores", dryRun), rows, window));
    }
    /** Like `importScores`, for dated results on `best`, `latest` and result-keeping boards. */
    async importResults(board, rows, { dryRun = false } = {}) {
        return this.transport.activeCalls.track(() => importRows(this.importer(board, "results", dryRun), rows, null));
    }
    /** Fix `at` and `key` for all retries. Keys increase, to order calls with an equal `at`. */
    identified(options, defaultAt = Date.now()) {
        this.lastCorrection.us = Math.max(this.lastCorrection.us + 1, Date.now() * 1_000);
        const key = options.key ?? `${this.lastCorrection.us}-${randomKey()}`;
        return { ...options, at: options.at ?? defaultAt, key: toId("key", key) };
    }
    importer(board, kind, dryRun) {
        const where = path("boards", board, "import", kind);
        return (entries, window) => this.request("POST", where, { body: { entries }, query: { window, dry_run: dryRun } });
    }
}
