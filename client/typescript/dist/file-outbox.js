// Made by `make typescript` from 89df4c388d9be393
var _a;
/// <reference types="node" />
/** A file outbox for Node. Processes can share it, and queued entries survive their restart. */
import { open, readFile, readdir, rename, stat } from "node:fs/promises";
import { basename, dirname, resolve } from "node:path";
import { setTimeout as wait } from "node:timers/promises";
import { TallyringError } from "./errors.js";
import { nowMs } from "./host/timer.js";
import { FileLock } from "./outbox/file-lock.js";
import { ENTRIES_MAX, MemoryOutbox } from "./outbox/outbox.js";
const LOCKED_MS = 15_000; // the longest wait for other processes' writes
const SCAN_MS = 60_000; // between searches for abandoned outbox files
const RETRY_MS = 10; // the longest pause between two attempts to lock
// Clients up to 0.5.0 also stored entries without a member.
const PUT_LINE = /^\[\[\d+,\{.*("member":|"at":.*"key":|"key":.*"at":)/s;
const REMOVAL_OR_TORN_LINE = /^(\[[\d,]*\]?|\[\[\d*(,(\{.*)?)?)?$/s;
/**
 * The format has no header. Each line is a put, `[[number, entry, mark], ...]`, or a removal,
 * `[number, ...]`. A put of an existing number replaces its mark, which clients up to 0.10.0 omit and
 * ignore. A line torn by a crash or a full disk is skipped, as its call never resolved.
 * Appends start with a newline, so the first line is either empty or a complete put.
 */
function isOutbox(lines) {
    if (PUT_LINE.test(lines.find(Boolean) ?? ""))
        return true;
    return !lines[0] && lines.every((line) => REMOVAL_OR_TORN_LINE.test(line));
}
/**
 * A durable outbox in an append-only file. Each process mirrors it in memory, and reads what others
 * have appended before every call. One process sends at a time, so the entries keep their order.
 */
export class FileOutbox extends MemoryOutbox {
    path;
    #path;
    #writing;
    #sending;
    #file;
    #inode = -1n;
    #bytesRead = 0;
    #partsRead = 0; // the rows and removals in the file
    #isClosed = false;
    #scanAtMs = -Infinity;
    #checked = new Set();
    #batch; // not yet written
    #last = Promise.resolve(); // one call runs at a time
    /** `path` must be on a local disk. */
    constructor(path) {
        super();
        this.path = path;
        this.#path = resolve(path);
        this.#writing = new FileLock(`${this.#path}.lock`);
        this.#sending = new FileLock(`${this.#path}.sender`);
    }
    size() {
        return this.#reading(() => super.size());
    }
    after(number, limit) {
        if (nowMs() >= this.#scanAtMs) {
            this.#scanAtMs = nowMs() + SCAN_MS;
            void this.#next(() => this.#reportAbandoned());
        }
        return this.#reading(() => super.after(number, limit));
    }
    numbersLike(entry) {
        return this.#reading(() => super.numbersLike(entry));
    }
    /** Concurrent calls share one lock and one sync. */
    put(entries, marks = []) {
        if (!this.#batch) {
            const puts = [];
            const seal = () => {
                if (this.#batch?.puts === puts)
                    this.#batch = undefined;
            };
            const stored = this.#changing(() => {
                seal();
                return this.#append(puts.flat().map((marked, index) => [this.newest + 1 + index, ...marked]));
            });
            this.#batch = { puts, stored: stored.finally(seal) };
        }
        this.#batch.puts.push(entries.map((entry, index) => [entry, marks[index] ?? "sent"]));
        return this.#batch.stored;
    }
    mark(marks) {
        return this.#changing(async () => {
            await this.#append(this.marked(marks));
            if (this.#isMostlyObsolete())
                await this.#compact();
        });
    }
    rejected() {
        return this.#reading(() => super.rejected());
    }
    remove(numbers) {
        return this.#changing(async () => {
            await this.#append(numbers);
            const isEmpty = !this.waiting.size && !this.rejectedRows.size;
            if (isEmpty || this.#isMostlyObsolete())
                await this.#compact();
        });
    }
    claimSending() {
        return this.#reading(() => this.#sending.tryAcquire());
    }
    holdsClaim() {
        return this.#next(() => this.#sending.isHeld());
    }
    releaseClaim() {
        return this.#next(() => this.#sending.release());
    }
    close() {
        return this.#next(async () => {
            this.#isClosed = true;
            await this.#file?.close();
            await this.#sending.release();
        });
    }
    /**
     * Warn once about each unused outbox with entries whose name differs only by numbers. Up to 0.6.0
     * each worker needed its own. They are not sent, as they may be another ring's.
     */
    async #reportAbandoned() {
        const pattern = (path) => basename(path).replace(/[-_.]?\d+/g, "");
        for (const name of await readdir(dirname(this.#path))) {
            const path = resolve(dirname(this.#path), name);
            if (path === this.#path || pattern(path) !== pattern(this.#path) || this.#checked.has(path))
                continue;
            const other = new _a(path);
            const count = await other.size().catch(() => 0).finally(() => other.close());
            if ((await other.#writing.isLive()) || (await other.#sending.isLive()))
                continue;
            this.#checked.add(path);
            if (count)
                console.warn(`${path} has ${count} queued entries and no sender; to send them, flush a client with that outbox`);
        }
    }
    #next(action) {
        const result = this.#last.then(action);
        this.#last = result.catch(() => { });
        return result;
    }
    #reading(action) {
        return this.#next(() => this.#catchUp().then(action));
    }
    #changing(action) {
        // Reading first verifies the file, so that the lock of another program's file is never touched.
        return this.#reading(async () => {
            for (const endsAt = nowMs() + LOCKED_MS; !(await this.#writing.tryAcquire());) {
                if (nowMs() > endsAt)
                    throw new TallyringError(`${this.path} is locked by another client`);
                await wait(Math.random() * RETRY_MS);
            }
            await this.#catchUp().then(action).finally(() => this.#writing.release());
            await this.#file.datasync(); // if another process compacts first, it syncs its copy
        });
    }
    /** Apply the lines that are new since the last call, or all if the file was replaced or truncated. */
    async #catchUp() {
        if (this.#isClosed)
            throw new TallyringError("this outbox is closed");
        const named = await stat(this.#path, { bigint: true }).catch(() => undefined);
        const isReplaced = named?.ino !== this.#inode || named.size < this.#bytesRead;
        const size = isReplaced ? await this.#open() : Number(named.size);
        if (size === this.#bytesRead)
            return;
        const buffer = Buffer.alloc(size - this.#bytesRead);
        await this.#file.read(buffer, 0, buffer.length, this.#bytesRead);
        const lines = linesOf(buffer);
        this.#bytesRead += buffer.lastIndexOf("\n") + 1; // the rest may still grow, so it is read again
        for (const part of lines.flatMap(partsOf)) {
            this.#partsRead += 1;
            if (typeof part === "number")
                this.forget(part);
            else
                this.store(part);
            this.newest = Math.max(this.newest, typeof part === "number" ? part : part[0]);
        }
    }
    /** Open or create the file, and return its size. Throws if this class did not write it. */
    async #open() {
        const content = await readFile(this.#path).catch((error) => {
            if (error.code !== "ENOENT")
                throw error;
            return Buffer.alloc(0);
        });
        if (!isOutbox(linesOf(content)))
            throw new TallyringError(`${this.path} is not an outbox of the TypeScript client and was left unchanged`);
        await this.#file?.close();
        this.#inode = -1n;
        this.#file = await open(this.#path, "a+", 0o600);
        await syncFolder(this.#path);
        const { ino, size } = await this.#file.stat({ bigint: true });
        [this.#inode, this.#bytesRead, this.#partsRead] = [ino, 0, 0];
        this.waiting.clear();
        this.rejectedRows.clear();
        return Number(size);
    }
    #isMostlyObsolete() {
        return this.#partsRead > 2 * (this.waiting.size + this.rejectedRows.size) + ENTRIES_MAX;
    }
    /** Replace the file with its queued and rejected entries. A removal keeps the newest number in use. */
    async #compact() {
        const [fresh, rows] = [`${this.#path}.new`, [...this.rejectedRows.values(), ...this.waiting.values()]];
        const file = await open(fresh, "w", 0o600);
        try {
            const removal = rows.some(([number]) => number === this.newest) ? [] : [this.newest];
            await file.writeFile(rows.length ? `${JSON.stringify(rows)}\n[${removal}]\n` : `\n[${removal}]\n`);
            await file.sync(); // Node ignores the option `flush` before 20.10
        }
        finally {
            await file.close();
        }
        await this.#requireLock();
        await rename(fresh, this.#path);
        await this.#catchUp();
    }
    async #append(parts) {
        await this.#file.appendFile(`\n${JSON.stringify(parts)}\n`);
        await this.#requireLock();
        await this.#catchUp();
    }
    async #requireLock() {
        if (!(await this.#writing.isHeld()))
            throw new TallyringError(`${this.path}: this process stalled, and another took over its lock`);
    }
}
_a = FileOutbox;
function linesOf(content) {
    return content.toString().replaceAll("\0", "").split("\n"); // a power loss can leave zeros
}
function partsOf(line) {
    try {
        return line ? JSON.parse(line) : [];
    }
    catch {
        return [];
    }
}
async function syncFolder(file) {
    if (process.platform === "win32")
        return;
    const folder = await open(dirname(file));
    await folder.sync().finally(() => folder.close());
}
