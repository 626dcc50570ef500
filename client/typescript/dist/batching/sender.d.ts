// Made by `make typescript` from 33df1562a25476bf
/** Sends entries to the write routes, by the rules of client/tallyring/_batching/sender.py. */
import { type Entry, Refused } from "../errors.js";
import { type Guard, type Query, type Transport } from "../http/transport.js";
import type { Schemas, Written } from "../types.js";
type WriteAnswer = Schemas["WriteAnswer"];
/** A successful response, and the URL of the region that sent it. */
type Receipt = {
    response: Pick<WriteAnswer, "entries" | "position" | "refused">;
    region: string;
};
type QueuedResult = Schemas["EntryAnswer"] | Refused;
/** The result of a write of several entries. Pass it as `after` like any other write. */
export type WrittenEntries<S = number> = Pick<Written, "position" | "region" | "queued"> & {
    entries: Written<S>[];
};
/** The progress of one write. Each member's entries are accepted or rejected together. */
export declare class PendingWrite {
    #private;
    rank: Query | undefined;
    /** No attempt has stored anything. */
    isDefinite: boolean;
    /** Each entry must be a distinct object. With `rank`, its requests return ranks. */
    constructor(entries: Entry[], rank?: Query | undefined);
    get isSingle(): boolean;
    /** The entries that no region has accepted or permanently rejected. */
    get pending(): Entry[];
    /** Whether some entries were already accepted or rejected. */
    get isPartlyDone(): boolean;
    /** The pending and the rejected entries. */
    get unaccepted(): Entry[];
    /** Stop sending the entries of the members that the error of `sent` blames. False if it blames none. */
    reject(error: Refused, sent: Entry[]): boolean;
    /** Record the response to a request with the pending entries. */
    accept({ response: { entries, position }, region }: Receipt): void;
    /** The outcome, in which pending entries are reported as queued. Throws if some members were rejected. */
    result(): WrittenEntries<any>;
}
/** Sends entries, without their keys on `trend` boards, which reject them. */
export declare class Sender {
    #private;
    readonly mayMerge: () => boolean;
    readonly retryRateLimited: boolean;
    constructor(transport: Transport, mayMerge: () => boolean, retryRateLimited?: boolean);
    /**
     * Send the pending entries until none is left, or throw why that failed. If only some members' entries
     * are rejected, the others are sent again without them, and `write.result` throws the error.
     * `waitMaxMs` is infinite if the write cannot be queued. Such a write throws `unknown_board` if the regions
     * that may have its board are down.
     */
    send(write: PendingWrite, waitMaxMs: number, ack: string): Promise<void>;
    /** Send the writes that are waiting for others. */
    release(): void;
    /**
     * Send entries from the outbox. Each is accepted or rejected independently. An error's `definite` covers
     * all attempts. `withoutKeys` omits the keys, and therefore stops after an attempt with unknown outcome.
     */
    sendQueued(entries: Entry[], guard: Guard, withoutKeys?: boolean): Promise<QueuedResult[]>;
}
export {};
