// Made by `make typescript` from 87b6c56d2dbcddbf
/**
 * Sends concurrent calls as one batch request, by the rules of client/tallyring/_batching/batcher.py.
 *
 * A call leaves at once on its ordinary route, unless two similar calls, or one batch, have only just
 * left. It then gathers with later calls until such a request ends, or for a few milliseconds at most.
 *
 * A batch is retried, and fails, only for reasons that would have affected each call alone, such as
 * an unreachable region. After any other failure, its calls are sent alone with their remaining time,
 * as is each call whose part of the batch failed. So they get their own errors and retries.
 *
 * A call is never resent while its batch is pending: a write would be reported as a duplicate.
 */
import { TallyringError, Unreachable, copyOf, isRegional } from "../errors.js";
import { nowMs } from "../host/timer.js";
const CALLS_MAX = 16; // per batch; agents queue a larger one behind other large requests
const REQUESTS_MAX = 2; // calls gather behind this many lone ones, so a pair of calls is never delayed
/** The departures of the latest calls that are in flight, and the calls that gather behind them. */
export class Batcher {
    #route;
    #recent = [];
    #waiters = [];
    #timer;
    constructor(route) {
        this.#route = route;
    }
    /** Get a call's result, alone or from a batch. */
    async run(call, part) {
        if (this.#isGathering()) {
            // As for a request that leaves at once, invalid JSON throws now, and later changes are ignored.
            part = JSON.parse(JSON.stringify(part));
            const outcome = await this.#gather(call, part);
            if (outcome instanceof TallyringError)
                throw call.note(outcome);
            if (outcome !== undefined)
                return outcome;
        }
        const departure = this.#depart();
        try {
            return await this.#route.sendAlone(call, part);
        }
        finally {
            this.#arrive(departure);
        }
    }
    /** Send the calls that have gathered. */
    release() {
        const waiters = this.#waiters;
        clearTimeout(this.#timer);
        this.#waiters = [];
        if (waiters.length === 1)
            waiters[0].end(undefined);
        else if (waiters.length)
            void this.#sendBatch(waiters);
    }
    #isGathering() {
        if (this.#waiters.length)
            return true;
        return this.#recent.length === REQUESTS_MAX && nowMs() < this.#recent[0].holdsUntil;
    }
    #gather(call, part) {
        return new Promise((end) => {
            this.#waiters.push({ call, part, end });
            if (this.#waiters.length === CALLS_MAX) {
                this.release();
            }
            else if (this.#waiters.length === 1) {
                const holdMs = Math.max(this.#recent[0].holdsUntil - nowMs(), 0);
                this.#timer = setTimeout(() => this.release(), holdMs);
            }
        });
    }
    #depart(calls = 1) {
        const departure = { holdsUntil: nowMs() + this.#route.holdMs };
        for (let count = 0; count < calls; count++)
            this.#recent.push(departure);
        this.#recent = this.#recent.slice(-REQUESTS_MAX);
        return departure;
    }
    #arrive(departure) {
        if (!this.#recent.includes(departure))
            return;
        this.#recent = this.#recent.filter((each) => each !== departure);
        if (this.#waiters.length)
            this.release();
    }
    /** The batch has the deadline of its oldest call. This never throws. */
    async #sendBatch(waiters) {
        const batch = waiters[0].call.forBatch();
        const departure = this.#depart(waiters.length);
        let outcomes = [];
        try {
            outcomes = await this.#route.sendBatch(batch, waiters.map(({ part }) => part));
        }
        catch (error) {
            if (!(error instanceof TallyringError))
                batch.note(new Unreachable(`invalid response: ${error}`));
            else if (isRegional(error))
                outcomes = waiters.map(() => copyOf(error));
        }
        this.#arrive(departure);
        for (const [index, { call, end }] of waiters.entries()) {
            call.continueAfter(batch);
            end(outcomes[index]);
        }
    }
}
