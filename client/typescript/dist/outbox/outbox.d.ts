// Made by `make typescript` from c89d25905b759e15
/** The interface of outboxes, and those that are stored in memory. */
import type { Entry } from "../errors.js";
import type { Schemas } from "../types.js";
export declare const ENTRIES_MAX = 100000;
/**
 * What is known about a queued entry. No region has stored it ("unsent"), or one may have, with its
 * key ("sent", the same as no mark) or without it ("keyless"). An error means that it cannot count.
 */
export type Mark = "unsent" | "sent" | "keyless" | Partial<Schemas["Problem"]>;
/** An entry with its sequence number and its mark. */
export type Row = [number, Entry] & {
    readonly 2?: Mark;
};
/** Make a row with a mark. To code that ignores marks, it is a pair. */
export declare function rowOf(number: number, entry: Entry, mark: Mark): Row;
/** A queue of unsent entries, oldest first. Use `FileOutbox`, or implement it on your database. */
export interface Outbox {
    /** The number of queued entries. */
    size(): Promise<number>;
    /**
     * Append entries atomically. They must be durable when this resolves. Store their `marks` only if
     * you implement `mark`.
     */
    put(entries: Entry[], marks?: Mark[]): Promise<void>;
    /** Up to `limit` entries after sequence number `number`. Numbers increase from 1. */
    after(number: number, limit: number): Promise<Row[]>;
    /** Remove entries that were accepted, passed to `onRefused` or discarded. */
    remove(numbers: number[]): Promise<void>;
    close(): Promise<void>;
    /**
     * Durably replace the marks of those entries that still exist. An entry whose mark is an error
     * leaves the queue: only `rejected` and `remove` still see it. Implement both methods or neither.
     */
    mark?(marks: [number, Mark][]): Promise<void>;
    /** The entries whose mark is an error. */
    rejected?(): Promise<Row[]>;
    /** The numbers of the entries with this one's board, member and actor. Avoids a scan per like. */
    numbersLike?(entry: Entry): Promise<number[]>;
    /** If processes share the outbox: become its only sender until `releaseClaim`, unless there is one. */
    claimSending?(): Promise<boolean>;
    /** False if another process has taken over the claim. Checked before each request. */
    holdsClaim?(): Promise<boolean>;
    releaseClaim?(): Promise<void>;
}
export type MarkedOutbox = Outbox & Required<Pick<Outbox, "mark" | "rejected">>;
/** The tallies, batches and queues that have entries only in memory. */
export declare const unsaved: Set<{
    readonly size: number;
}>;
/** An in-memory outbox. */
export declare class MemoryOutbox implements Outbox {
    protected waiting: Map<number, Row>;
    protected rejectedRows: Map<number, Row>;
    protected newest: number;
    size(): Promise<number>;
    put(entries: Entry[], marks?: Mark[]): Promise<void>;
    after(number: number, limit: number): Promise<Row[]>;
    numbersLike({ board, member, actor }: Entry): Promise<number[]>;
    mark(marks: [number, Mark][]): Promise<void>;
    rejected(): Promise<Row[]>;
    remove(numbers: number[]): Promise<void>;
    close(): Promise<void>;
    /** The rows of those entries that are still queued, with their new marks. */
    protected marked(marks: [number, Mark][]): Row[];
    protected store(row: Row): void;
    protected forget(number: number): void;
}
/** The queue of a client without an outbox. It keeps only the newest rejected entries. */
export declare class VolatileOutbox extends MemoryOutbox {
    put(entries: Entry[], marks?: Mark[]): Promise<void>;
    mark(marks: [number, Mark][]): Promise<void>;
    remove(numbers: number[]): Promise<void>;
    close(): Promise<void>;
}
/**
 * Complete an application's outbox that stores no marks. None of its entries counts as unsent. Rejected
 * ones stay in it, and are hidden from this client's queue; the next client tries them again.
 */
export declare function withMarks(outbox: Outbox): MarkedOutbox;
