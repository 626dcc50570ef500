// Made by `make typescript` from d8054aef553f75ab
/** Sends entries to the write routes, by the rules of client/tallyring/_batching/sender.py. */
import { type Entry, Refused } from "../errors.js";
import { type Guard, type Transport } from "../http/transport.js";
import type { Schemas, Written } from "../types.js";
type WriteAnswer = Schemas["WriteAnswer"];
/** A successful response, and the URL of the region that sent it. */
type Receipt = {
    response: Pick<WriteAnswer, "entries" | "position" | "refused">;
    region: string;
};
/** The result of a write of several entries. Pass it as `after` like any other write. */
export type WrittenEntries<S = number> = Pick<Written, "position" | "region" | "queued"> & {
    entries: Written<S>[];
};
/** The progress of one write. With shards, an agent can accept only some of its entries. */
export declare class PendingWrite {
    #private;
    rank: boolean | string;
    /** Each entry must be a distinct object. With `rank`, its requests return ranks. */
    constructor(entries: Entry[], rank?: boolean | string);
    get isSingle(): boolean;
    /** The entries that no region has acknowledged. */
    get pending(): Entry[];
    /** Record the response to a request with the pending entries. */
    accept({ response: { entries, position }, region }: Receipt): void;
    /** The outcome, in which pending entries are reported as queued. */
    result(): WrittenEntries<any>;
}
/** Sends entries, without their keys on `trend` boards, which reject them. */
export declare class Sender {
    #private;
    readonly mayMerge: () => boolean;
    readonly retryRateLimited: boolean;
    constructor(transport: Transport, mayMerge: () => boolean, retryRateLimited?: boolean);
    /** Send the pending entries until none is left, or throw why that failed. */
    send(write: PendingWrite, waitMaxMs: number, ack: string): Promise<void>;
    /** Send the writes that are waiting for others. */
    release(): void;
    /** Send entries from the outbox. Each is accepted or rejected independently. */
    sendQueued(entries: Entry[], guard: Guard): Promise<(Schemas["EntryAnswer"] | Refused)[]>;
}
export {};
