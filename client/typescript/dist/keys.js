// Made by `make typescript` from 1e4dc36a717d570c
/** The entries with a random key that were never sent or queued. A copy is not among them. */
export const unsentEntries = new WeakSet();
/** Record that an entry is about to be sent or queued. Returns true if it never was before. */
export function takeUnsent(entry) {
    return unsentEntries.delete(entry);
}
