// Made by `make typescript` from 71f294f5b10dc4ff
/**
 * Sends what waits in the outbox and in the tallies, by the rules of the Python client:
 * client/tallyring/delivery.py and tally.py.
 */
import { type Entry, Refused, TallyringError } from "./errors.js";
export declare const ENTRIES_MAX = 100000;
export declare const NAMES_MAX = 10000;
/** Is called with each waiting entry that is refused for good, and why. */
export type OnRefused = (entry: Entry, error: TallyringError) => void | Promise<void>;
/** Entries that wait to be sent, oldest first. `FileOutbox` is one; a database makes another. */
export interface Outbox {
    /** How many entries wait. */
    size(): Promise<number>;
    /** Add entries at the end, all or none. They are kept once this resolves. */
    put(entries: Entry[]): Promise<void>;
    /** The next entries behind a number, at most `limit`, with theirs. Numbers grow, from 1. */
    after(number: number, limit: number): Promise<[number, Entry][]>;
    /** Remove entries that were counted, or handed back. */
    remove(numbers: number[]): Promise<void>;
    close(): Promise<void>;
}
/** An outbox that ends with the process. */
export declare class MemoryOutbox implements Outbox {
    protected waiting: Map<number, {
        member: string;
        add?: number | null;
        score?: number | null;
        actor?: string | null;
        present?: boolean | null;
        at?: number | string | null;
        key?: string | null;
        data?: unknown;
        board: string;
    }>;
    protected newest: number;
    size(): Promise<number>;
    put(entries: Entry[]): Promise<void>;
    after(number: number, limit: number): Promise<[number, Entry][]>;
    remove(numbers: number[]): Promise<void>;
    close(): Promise<void>;
}
/** An entry with its time and a key of its own, which it keeps however often it is sent. */
export declare function made(given: Entry): Entry;
/** Sums that are sent once a second, as one entry for each name. A killed process loses them. */
export declare class Tally {
    #private;
    readonly began: () => void;
    /** `began` is called when the first name waits. */
    constructor(began: () => void);
    /** How many names wait to be sent. */
    get size(): number;
    /** Add to a member's score on a `sum` or `trend` board. */
    add(board: string, member: string, amount?: number): void;
    /** Add to a counter. */
    count(counter: string, amount?: number): void;
    /** Have an actor like a member of a `distinct` board. Of a second the last word is sent. */
    like(board: string, member: string, actor: string): void;
    /** Take a like back. */
    unlike(board: string, member: string, actor: string): void;
    /** Take all that was noted, as entries. */
    take(): Entry[];
    /** Put back what was taken and could not be sent: likes that were noted since then hold. */
    restore(entries: Entry[]): void;
}
/**
 * Sends entries in the background, oldest first. One leaves the outbox when a region has counted
 * it, or when `onRefused` has returned.
 */
export declare class Delivery {
    #private;
    readonly outbox: Outbox;
    readonly send: (entries: Entry[]) => Promise<(object | Refused)[]>;
    readonly onRefused: OnRefused;
    readonly tally: Tally;
    closed: boolean;
    constructor(outbox: Outbox, send: (entries: Entry[]) => Promise<(object | Refused)[]>, onRefused: OnRefused);
    /** Whether nothing waits to be sent: what is written now can't overtake anything. */
    isEmpty(): Promise<boolean>;
    /** Have entries sent. They are in the outbox once this resolves. */
    put(given: Entry[]): Promise<void>;
    /** Send what waits; resolves when nothing does. */
    start(): Promise<void>;
    /** Wait until everything is sent that was tallied or put so far. */
    flush(timeoutMs: number): Promise<void>;
    /** End; what no region took is handed back, unless the outbox `keeps` it. */
    close(keeps: boolean): Promise<void>;
}
