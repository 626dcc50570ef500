// Made by `make typescript` from 6edccc61ae3f38f6
import { MemoryOutbox } from "./delivery.js";
import { type Entry } from "./errors.js";
/** A durable outbox in an append-only file. */
export declare class FileOutbox extends MemoryOutbox {
    #private;
    readonly path: string;
    /** Each client needs its own `path`. */
    constructor(path: string);
    size(): Promise<number>;
    after(number: number, limit: number): Promise<[number, Entry][]>;
    put(entries: Entry[]): Promise<void>;
    remove(numbers: number[]): Promise<void>;
    close(): Promise<void>;
}
