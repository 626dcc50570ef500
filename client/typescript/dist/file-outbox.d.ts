// Made by `make typescript` from fc290d94becffa2d
import { type Entry } from "./errors.js";
import { MemoryOutbox } from "./outbox/delivery.js";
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
    after(number: number, limit: number): Promise<[number, Entry][]>;
    numbersLike(entry: Entry): Promise<number[]>;
    /** Concurrent calls share one lock and one sync. */
    put(entries: Entry[]): Promise<void>;
    remove(numbers: number[]): Promise<void>;
    claimSending(): Promise<boolean>;
    holdsClaim(): Promise<boolean>;
    releaseClaim(): Promise<void>;
    close(): Promise<void>;
}
