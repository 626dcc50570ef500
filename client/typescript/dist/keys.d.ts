// Made by `make typescript` from 1e4dc36a717d570c
/** Whether a region may have received an entry's random key: see client/tallyring/keys.py. */
import type { Entry } from "./errors.js";
/** The entries with a random key that were never sent or queued. A copy is not among them. */
export declare const unsentEntries: WeakSet<object>;
/** Record that an entry is about to be sent or queued. Returns true if it never was before. */
export declare function takeUnsent(entry: Entry): boolean;
