// Made by `make typescript` from c89d25905b759e15
export const ENTRIES_MAX = 100_000;
/** Make a row with a mark. To code that ignores marks, it is a pair. */
export function rowOf(number, entry, mark) {
    return [number, entry, mark];
}
/** The tallies, batches and queues that have entries only in memory. */
export const unsaved = new Set();
// Pending work keeps Node running, except after `process.exit()` or an uncaught error.
globalThis.process?.on?.("exit", () => {
    const count = [...unsaved].reduce((sum, { size }) => sum + size, 0);
    if (count)
        console.error(`tallyring: ${count} unsent entries may be lost; await close() before exiting`);
});
/** An in-memory outbox. */
export class MemoryOutbox {
    waiting = new Map();
    rejectedRows = new Map();
    newest = 0;
    async size() {
        return this.waiting.size;
    }
    async put(entries, marks = []) {
        for (const [index, entry] of entries.entries())
            this.store(rowOf(++this.newest, entry, marks[index] ?? "sent"));
    }
    async after(number, limit) {
        const rows = [];
        for (const row of this.waiting.values()) {
            if (rows.length === limit)
                break;
            if (row[0] > number)
                rows.push(row);
        }
        return rows;
    }
    async numbersLike({ board, member, actor }) {
        const numbers = [];
        for (const [number, each] of this.waiting.values())
            if (each.actor == actor && each.member == member && each.board === board)
                numbers.push(number);
        return numbers;
    }
    async mark(marks) {
        for (const row of this.marked(marks))
            this.store(row);
    }
    async rejected() {
        return [...this.rejectedRows.values()];
    }
    async remove(numbers) {
        for (const number of numbers)
            this.forget(number);
    }
    async close() { }
    /** The rows of those entries that are still queued, with their new marks. */
    marked(marks) {
        return marks.flatMap(([number, mark]) => {
            const row = this.waiting.get(number);
            return row ? [rowOf(number, row[1], mark)] : [];
        });
    }
    store(row) {
        const [number, , mark] = row;
        if (typeof mark === "object") {
            this.waiting.delete(number);
            this.rejectedRows.set(number, row);
        }
        else {
            this.waiting.set(number, row);
        }
    }
    forget(number) {
        this.waiting.delete(number);
        this.rejectedRows.delete(number);
    }
}
/** The queue of a client without an outbox. It keeps only the newest rejected entries. */
export class VolatileOutbox extends MemoryOutbox {
    put(entries, marks) {
        unsaved.add(this.waiting);
        return super.put(entries, marks);
    }
    async mark(marks) {
        await super.mark(marks);
        const excess = this.rejectedRows.size - ENTRIES_MAX;
        await this.remove(excess > 0 ? [...this.rejectedRows.keys()].slice(0, excess) : []);
    }
    async remove(numbers) {
        await super.remove(numbers);
        if (!this.waiting.size)
            unsaved.delete(this.waiting);
    }
    async close() {
        unsaved.delete(this.waiting);
    }
}
/**
 * Complete an application's outbox that stores no marks. None of its entries counts as unsent. Rejected
 * ones stay in it, and are hidden from this client's queue; the next client tries them again.
 */
export function withMarks(outbox) {
    if (outbox.mark && outbox.rejected)
        return outbox;
    const rejected = new Map();
    const isQueued = (number) => !rejected.has(number);
    const numbersLike = async (entry) => (await outbox.numbersLike(entry)).filter(isQueued);
    return {
        size: () => outbox.size(),
        put: (entries) => outbox.put(entries),
        async after(number, limit) {
            const rows = await outbox.after(number, limit + rejected.size);
            return rows.filter(([each]) => isQueued(each)).slice(0, limit).map(([each, entry]) => [each, entry]);
        },
        async remove(numbers) {
            await outbox.remove(numbers);
            for (const number of numbers)
                rejected.delete(number);
        },
        close: () => outbox.close(),
        async mark(marks) {
            for (const [number, mark] of marks) {
                const [row] = await outbox.after(number - 1, 1);
                if (row?.[0] === number && typeof mark === "object")
                    rejected.set(number, rowOf(number, row[1], mark));
            }
        },
        rejected: async () => [...rejected.values()],
        ...(outbox.numbersLike && { numbersLike }),
        ...(outbox.claimSending && { claimSending: () => outbox.claimSending() }),
        ...(outbox.holdsClaim && { holdsClaim: () => outbox.holdsClaim() }),
        ...(outbox.releaseClaim && { releaseClaim: () => outbox.releaseClaim() }),
    };
}
