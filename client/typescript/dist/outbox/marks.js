// Made by `make typescript` from 7898ffd98b8fcadf
/**
 * Tracks which queued entries no region has received, so that they count even after a long outage. The
 * rules are those of client/tallyring/_outbox/marks.py.
 */
import { Refused, Unreachable, refusal } from "../errors.js";
import { VolatileOutbox } from "./outbox.js";
const UNKNOWN_OUTCOME = {
    code: "key_expired",
    status: 410,
    detail: "the entry was sent without its expired key, and may have been counted",
    definite: false,
};
/** Sends an outbox's entries and maintains their marks. */
export class MarkingSender {
    #outbox;
    #send;
    #hasFailed = false;
    constructor(outbox, send) {
        this.#outbox = outbox;
        this.#send = send;
    }
    /** Send rows in one request. Each gets a result, or is `expired` and must be sent without its key. */
    async send(rows, guard, withoutKeys) {
        const unsent = rows.filter(([, , mark]) => mark === "unsent");
        const sendable = rows.filter(([, , mark]) => mark !== "keyless");
        if (unsent.length) {
            // An empty request waits for the outage to end. Entries would lose their marks to every timeout
            // and every error from a proxy, and to a crash during the retries.
            const isStored = !(this.#outbox instanceof VolatileOutbox);
            if (!withoutKeys && (isStored || this.#hasFailed))
                await this.#request([], guard, false);
            await this.#mark(unsent, withoutKeys ? "keyless" : "sent", guard);
        }
        let outcomes = [];
        try {
            if (sendable.length)
                outcomes = await this.#request(sendable, guard, withoutKeys);
        }
        catch (error) {
            if (storedNothing(error))
                await this.#restore(unsent, guard);
            throw error;
        }
        const received = new Map(sendable.map((row, index) => [row, outcomes[index]]));
        const stillUnsent = unsent.filter((row) => storedNothing(received.get(row)));
        await this.#restore(stillUnsent, guard);
        const isExpired = (row) => !withoutKeys && received.get(row).code === "key_expired";
        const expired = new Set(stillUnsent.filter(isExpired));
        const resultOf = (row) => [row, received.get(row) ?? refusal({ ...UNKNOWN_OUTCOME })];
        return { results: rows.filter((row) => !expired.has(row)).map(resultOf), expired: [...expired] };
    }
    async #request(rows, guard, withoutKeys) {
        this.#hasFailed = true;
        const results = await this.#send(rows.map(([, entry]) => entry), guard, withoutKeys);
        this.#hasFailed = false;
        return results;
    }
    async #mark(rows, mark, guard) {
        await guard();
        await this.#outbox.mark(rows.map(([number]) => [number, mark]));
    }
    /** A failure leaves the cautious mark, and must not hide the other entries' results. */
    async #restore(rows, guard) {
        if (rows.length)
            await this.#mark(rows, "unsent", guard).catch(() => { });
    }
}
function storedNothing(outcome) {
    return outcome instanceof Refused ? outcome.problem.definite === true : outcome instanceof Unreachable && outcome.definite;
}
