// Made by `make typescript` from 89df4c388d9be393
import { type Entry } from "./errors.js";
import { type Mark, MemoryOutbox, type Row } from "./outbox/outbox.js";
/**
 * A durable outbox in an append-only file. Each process mirrors it in memory, and reads what others
 * have appended before every call. One process sends at a time, so the entries keep their order.
 */
export declare class FileOutbox extends MemoryOutbox {
    #private;
    readonly path: string;
    /** `path` must be on a local disk. */
    constructor(path: string);
    size(): Promise<number>;
    after(number: number, limit: number): Promise<Row[]>;
    numbersLike(entry: Entry): Promise<number[]>;
    /** Concurrent calls share one lock and one sync. */
    put(entries: Entry[], marks?: Mark[]): Promise<void>;
    mark(marks: [number, Mark][]): Promise<void>;
    rejected(): Promise<Row[]>;
    remove(numbers: number[]): Promise<void>;
    claimSending(): Promise<boolean>;
    holdsClaim(): Promise<boolean>;
    releaseClaim(): Promise<void>;
    close(): Promise<void>;
}
