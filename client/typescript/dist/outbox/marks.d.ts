// Made by `make typescript` from 7898ffd98b8fcadf
/**
 * Tracks which queued entries no region has received, so that they count even after a long outage. The
 * rules are those of client/tallyring/_outbox/marks.py.
 */
import { type Entry, Refused } from "../errors.js";
import type { Guard } from "../http/transport.js";
import type { Score, Written } from "../types.js";
import { type MarkedOutbox, type Row } from "./outbox.js";
export type Result = Written<Score> | Refused;
export type Send = (entries: Entry[], guard: Guard, withoutKeys: boolean) => Promise<Result[]>;
/** Sends an outbox's entries and maintains their marks. */
export declare class MarkingSender {
    #private;
    constructor(outbox: MarkedOutbox, send: Send);
    /** Send rows in one request. Each gets a result, or is `expired` and must be sent without its key. */
    send(rows: Row[], guard: Guard, withoutKeys: boolean): Promise<{
        results: [Row, Result][];
        expired: Row[];
    }>;
}
