// Made by `make typescript` from 71f294f5b10dc4ff
import { MemoryOutbox } from "./delivery.js";
import { type Entry } from "./errors.js";
/**
 * Each line is what one call has put, `[[number, entry], ...]`, or removed, `[number, ...]`. A line
 * that was cut off by a crash or a full disk is skipped: its call did not resolve.
 */
export declare class FileOutbox extends MemoryOutbox {
    #private;
    readonly path: string;
    /** `path` is of this client alone. */
    constructor(path: string);
    size(): Promise<number>;
    after(number: number, limit: number): Promise<[number, Entry][]>;
    put(entries: Entry[]): Promise<void>;
    remove(numbers: number[]): Promise<void>;
    close(): Promise<void>;
}
