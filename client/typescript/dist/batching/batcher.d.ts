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
import { TallyringError } from "../errors.js";
import type { Call } from "../http/regions.js";
/** A call's result or error, or undefined if it must be sent alone. */
export type PartOutcome<Result> = Result | TallyringError | undefined;
/** One kind of call. `Part` is a call's item in the batch request. */
export type Route<Part, Result> = {
    /** The longest that a call waits for others. */
    holdMs: number;
    sendAlone(call: Call, part: Part): Promise<Result>;
    sendBatch(call: Call, parts: Part[]): Promise<PartOutcome<Result>[]>;
};
/** The departures of the latest calls that are in flight, and the calls that gather behind them. */
export declare class Batcher<Part, Result> {
    #private;
    constructor(route: Route<Part, Result>);
    /** Get a call's result, alone or from a batch. */
    run(call: Call, part: Part): Promise<Result>;
    /** Send the calls that have gathered. */
    release(): void;
}
