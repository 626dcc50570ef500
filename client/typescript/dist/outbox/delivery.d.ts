// Made by `make typescript` from 3cb07d679151f79c
import { type Entry, type Rejection, TallyringError } from "../errors.js";
import type { Guard } from "../http/transport.js";
import { type Id, type WithIds } from "../ids.js";
import type { Score, Written } from "../types.js";
import { type Send } from "./marks.js";
import { type MarkedOutbox } from "./outbox.js";
export declare const NAMES_MAX = 10000;
export declare const TALLY_MS = 1000;
export declare const POLL_MS = 100;
/** Called with each queued entry that is permanently rejected, and the error. */
export type OnRefused = (entry: Entry, error: TallyringError) => void | Promise<void>;
/** Called with each queued entry that missed the closed windows in `written.late`, but counted in others. */
export type OnLate = (entry: Entry, written: Written<Score> & {
    late: string[];
}) => void | Promise<void>;
/** 32 random hexadecimal digits. */
export declare function randomKey(): string;
/** Validate an entry, and give it the time and key that it keeps across retries. */
export declare function made(given: WithIds<Entry>): Entry;
/**
 * Aggregates increments and sends them once per second, one entry per member. Unsent increments are
 * lost if the process is killed.
 */
export declare class Tally {
    #private;
    readonly began: () => void;
    readonly isClosed: () => boolean;
    /**
     * `began` schedules the delivery. It is called for the first pending entry, or for every change if
     * the host may have dropped an earlier request's timer.
     */
    constructor(began: () => void, isClosed?: () => boolean);
    /** The number of pending entries. */
    get size(): number;
    /** Add to a member's score on a `sum` or `trend` board. */
    add(board: string, member: Id, amount?: number): void;
    /** Add to a counter. */
    count(counter: Id, amount?: number): void;
    /** Record a like on a `distinct` board. Only the latest pending like or unlike is sent. */
    like(board: string, member: Id, actor: Id): void;
    /** Remove a like. */
    unlike(board: string, member: Id, actor: Id): void;
    /** Remove and return all pending entries. */
    take(): Entry[];
    /** Put unsent entries back. Likes and unlikes recorded since `take` win. */
    restore(entries: Entry[]): void;
}
/**
 * Sends entries in the background, oldest first. One leaves the outbox when a region has counted
 * it, or when `onRefused` has returned. Without that callback, a rejected entry is kept apart, so that
 * it does not block the others.
 */
export declare class Delivery {
    #private;
    readonly outbox: MarkedOutbox;
    readonly onRefused?: OnRefused | undefined;
    readonly onLate?: OnLate | undefined;
    readonly tally: Tally;
    closed: boolean;
    constructor(outbox: MarkedOutbox, send: Send, onRefused?: OnRefused | undefined, onLate?: OnLate | undefined);
    /** Whether an entry has the board, member and actor of one that is queued. */
    wouldOvertake(entries: Entry[]): Promise<boolean>;
    /** Have entries sent. They are in the outbox once this resolves. */
    put(given: Entry[]): Promise<void>;
    /** Send what waits; resolves when nothing does. */
    start(): Promise<void>;
    /** Wait until everything is sent that was tallied or put so far. */
    flush(timeoutMs: number): Promise<void>;
    /** The entries that were rejected without `onRefused`. `discard` also removes them. */
    rejected({ discard }: {
        discard: boolean;
    }): Promise<Rejection[]>;
    /** Resolves when the entries up to number `last` are sent. It may give up unless `isWaiting`. */
    protected sendThrough(last: number, _isWaiting: () => boolean): Promise<void>;
    /** End; what no region took is handed back, unless the outbox `keeps` it. */
    close(keeps: boolean): Promise<void>;
    protected tallyLater(): void;
    /** Move the tallies into the outbox; they stay where they are while that is full. */
    protected putTallies(): Promise<void>;
    /** The number of the oldest unsent entry, or Infinity. */
    protected firstUnsent(): Promise<number>;
    /**
     * Send the queued entries, unless another process does. Returns the pause before another pass, if
     * one is needed. Passes must not overlap.
     */
    protected sendPass(guard?: Guard): Promise<number | undefined>;
}
