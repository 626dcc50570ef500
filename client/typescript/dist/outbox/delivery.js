// Made by `make typescript` from 3cb07d679151f79c
/**
 * Sends what waits in the outbox and in the tallies, by the rules of the Python client:
 * client/tallyring/_outbox/delivery.py and tally.py.
 */
import { defaultTimes } from "../default-times.js";
import { OutboxFull, Refused, TallyringError, Unreachable, invalid, passes, refusal } from "../errors.js";
import { IS_REQUEST_SCOPED } from "../host/request-scope.js";
import { nowMs, sleep } from "../host/timer.js";
import { toId, withIds } from "../ids.js";
import { takeUnsent, unsentEntries } from "../keys.js";
import { MarkingSender } from "./marks.js";
import { ENTRIES_MAX, unsaved } from "./outbox.js";
export const NAMES_MAX = 10_000;
const NUMERIC_FIELDS = ["add", "score", "at"];
const DECIMALS_MAX = 6;
const BATCH = 1_000;
export const TALLY_MS = 1_000;
const AGAIN_MS = 1_000; // before a temporary rejection is retried, and between checks of a shared outbox
export const POLL_MS = 100; // between checks for new entries and other processes' progress
const BOARD_ARRIVES_MS = 60_000; // an entry this recent is retried if no region knows its board
/** 32 random hexadecimal digits. */
export function randomKey() {
    // `randomUUID` is much faster, but browsers offer it only to pages from secure origins.
    if (crypto.randomUUID)
        return crypto.randomUUID().replaceAll("-", "");
    const bytes = crypto.getRandomValues(new Uint8Array(16));
    return Array.from(bytes, (byte) => byte.toString(16).padStart(2, "0")).join("");
}
/** Validate an entry, and give it the time and key that it keeps across retries. */
export function made(given) {
    for (const field of NUMERIC_FIELDS) {
        const value = given[field];
        for (const each of typeof value === "object" && value ? Object.values(value) : [value])
            if (typeof each === "number" && !Number.isFinite(each)) // JSON would turn it into null
                throw invalid(field, "a finite number", each);
    }
    const [board, member] = [toId("board", given.board), toId("member", given.member)];
    const fixed = { board, member, at: given.at, key: given.key ?? randomKey() };
    const entry = withIds(Object.assign({}, given, fixed)); // several times faster than a spread on Node 20
    if (given.key != null && given.at == null)
        entry.undated = true; // another call with this key is a retry
    entry.at ??= defaultTimes.next(entry);
    if (given.key == null || unsentEntries.delete(given))
        unsentEntries.add(entry);
    return entry;
}
/**
 * Aggregates increments and sends them once per second, one entry per member. Unsent increments are
 * lost if the process is killed.
 */
export class Tally {
    began;
    isClosed;
    #noted = new Map();
    /**
     * `began` schedules the delivery. It is called for the first pending entry, or for every change if
     * the host may have dropped an earlier request's timer.
     */
    constructor(began, isClosed = () => false) {
        this.began = began;
        this.isClosed = isClosed;
    }
    /** The number of pending entries. */
    get size() {
        return this.#noted.size;
    }
    /** Add to a member's score on a `sum` or `trend` board. */
    add(board, member, amount = 1) {
        if (typeof amount !== "number")
            throw new TypeError("amount: a tally adds only numbers");
        this.#note({ board, member: toId("member", member), add: amount });
    }
    /** Add to a counter. */
    count(counter, amount = 1) {
        if (typeof amount === "number" && !Number.isInteger(+amount.toFixed(DECIMALS_MAX)))
            throw invalid("amount", "an integer", amount);
        this.add("counters", toId("counter", counter), amount);
    }
    /** Record a like on a `distinct` board. Only the latest pending like or unlike is sent. */
    like(board, member, actor) {
        this.#note({ board, member: toId("member", member), actor: toId("actor", actor), present: true });
    }
    /** Remove a like. */
    unlike(board, member, actor) {
        this.#note({ board, member: toId("member", member), actor: toId("actor", actor), present: false });
    }
    /** Remove and return all pending entries. */
    take() {
        const noted = [...this.#noted.values()];
        this.#noted.clear();
        unsaved.delete(this);
        return noted.filter((its) => its.add !== 0).map(made);
    }
    /** Put unsent entries back. Likes and unlikes recorded since `take` win. */
    restore(entries) {
        for (const { board, member, add, actor, present } of entries) {
            if (add != null)
                this.#note({ board, member, add }, false);
            else if (!this.#noted.has(nameOf({ board, member, actor: actor })))
                this.#note({ board, member, actor: actor, present: present }, false);
        }
    }
    #note(entry, isBounded = true) {
        if (isBounded && this.isClosed())
            throw new TallyringError("this client is closed");
        entry.board = toId("board", entry.board);
        const name = nameOf(entry);
        const before = this.#noted.get(name);
        if (isBounded && !before && this.size >= NAMES_MAX)
            throw new OutboxFull(`tally is full: limit ${NAMES_MAX} pending entries`);
        if (typeof entry.add === "number") {
            entry.add += Number(before?.add ?? 0);
            if (isBounded && !(Math.abs(entry.add) <= Number.MAX_SAFE_INTEGER))
                throw invalid("amount", `a pending total within +-${Number.MAX_SAFE_INTEGER}`, entry.add);
            // Accumulated floating-point error would be rejected as excess digits.
            if (before && !Number.isInteger(entry.add))
                entry.add = +entry.add.toFixed(DECIMALS_MAX);
        }
        this.#noted.set(name, entry);
        if ((before || this.size > 1) && !IS_REQUEST_SCOPED)
            return;
        unsaved.add(this);
        this.began();
    }
}
const nameOf = ({ board, member, actor }) => JSON.stringify([board, member, actor]);
/** Divide rows where an actor changes its word: a request may have the first refused alone. */
function* parts(rows) {
    let begin = 0;
    const words = new Map();
    for (const [index, [, entry]] of rows.entries()) {
        const name = nameOf(entry);
        if (words.has(name) && words.get(name) !== entry.present) {
            yield rows.slice(begin, index);
            begin = index;
            words.clear();
        }
        words.set(name, entry.present);
    }
    if (begin < rows.length)
        yield rows.slice(begin);
}
/**
 * Sends entries in the background, oldest first. One leaves the outbox when a region has counted
 * it, or when `onRefused` has returned. Without that callback, a rejected entry is kept apart, so that
 * it does not block the others.
 */
export class Delivery {
    outbox;
    onRefused;
    onLate;
    tally = new Tally(() => this.tallyLater(), () => this.closed);
    closed = false;
    #sender;
    #lastWarning = "";
    #running;
    #wanted = false;
    #done = new Set(); // numbers of entries that are to be removed
    #flushes = []; // each waits for the entries up to `last`
    #timer;
    #watch;
    constructor(outbox, send, onRefused, onLate) {
        this.outbox = outbox;
        this.onRefused = onRefused;
        this.onLate = onLate;
        this.#sender = new MarkingSender(outbox, send);
        if (!outbox.claimSending || IS_REQUEST_SCOPED)
            return;
        this.#watch = setInterval(() => void this.start(), AGAIN_MS); // other processes may leave entries
        this.#watch.unref?.();
    }
    /** Whether an entry has the board, member and actor of one that is queued. */
    async wouldOvertake(entries) {
        const withActors = entries.filter((entry) => entry.actor != null);
        if (!withActors.length)
            return false;
        const done = new Set(this.#done); // they may not be removed yet
        if (!this.outbox.numbersLike) {
            const [names, rows] = [new Set(withActors.map(nameOf)), await this.outbox.after(0, BATCH)];
            const isQueued = ([number, entry]) => !done.has(number) && names.has(nameOf(entry));
            return rows.length === BATCH || rows.some(isQueued);
        }
        for (const entry of withActors)
            if ((await this.outbox.numbersLike(entry)).some((number) => !done.has(number)))
                return true;
        return false;
    }
    /** Have entries sent. They are in the outbox once this resolves. */
    async put(given) {
        const entries = JSON.parse(JSON.stringify(given)); // throws what can't be sent
        const marks = given.map((entry) => (takeUnsent(entry) ? "unsent" : "sent"));
        const size = await this.outbox.size();
        if (size + entries.length > ENTRIES_MAX)
            throw new OutboxFull(`outbox is full: ${size} entries, limit ${ENTRIES_MAX}`);
        if (entries.length)
            await this.outbox.put(entries, marks).catch((cause) => {
                if (cause instanceof TallyringError)
                    throw cause;
                throw new TallyringError(`the outbox cannot be written: ${cause}`, { cause });
            });
        this.start();
    }
    /** Send what waits; resolves when nothing does. */
    start() {
        this.#wanted = true;
        return (this.#running ??= this.#run());
    }
    /** Wait until everything is sent that was tallied or put so far. */
    async flush(timeoutMs) {
        if (this.closed)
            return;
        await this.putTallies();
        const last = (await this.outbox.after(0, ENTRIES_MAX)).at(-1)?.[0] ?? 0;
        let timer;
        const late = new Promise((_, fail) => {
            const error = new TallyringError(`flush timed out after ${timeoutMs} ms`);
            if (timeoutMs < Infinity)
                timer = setTimeout(() => fail(error), timeoutMs);
        });
        let isWaiting = true;
        try {
            await Promise.race([this.sendThrough(last, () => isWaiting), late]);
        }
        finally {
            isWaiting = false;
            clearTimeout(timer);
        }
    }
    /** The entries that were rejected without `onRefused`. `discard` also removes them. */
    async rejected({ discard }) {
        if (this.closed)
            return [];
        const rows = (await this.outbox.rejected()).sort(([a], [b]) => a - b);
        if (discard && rows.length)
            await this.outbox.remove(rows.map(([number]) => number));
        return rows.map(([, entry, problem]) => ({ entry, error: refusal(problem) }));
    }
    /** Resolves when the entries up to number `last` are sent. It may give up unless `isWaiting`. */
    sendThrough(last, _isWaiting) {
        const sent = new Promise((resolve) => this.#flushes.push({ last, resolve }));
        void this.start();
        return sent;
    }
    /** End; what no region took is handed back, unless the outbox `keeps` it. */
    async close(keeps) {
        if (this.closed)
            return;
        if (this.tally.size)
            await this.putTallies().catch(() => { });
        this.closed = true; // what is being sent now is not waited for
        clearTimeout(this.#timer);
        clearInterval(this.#watch);
        await this.#removeDone(); // a slow callback may have delayed that
        const rest = this.tally.take();
        if (!keeps)
            rest.push(...(await this.outbox.after(0, ENTRIES_MAX)).map(([, entry]) => entry));
        for (const entry of rest) {
            const error = new Unreachable("client closed before the entry was acknowledged");
            if (this.onRefused)
                await this.#callOnRefused(entry, error);
            else
                console.error(`entry dropped: ${error}`, entry);
        }
        await this.outbox.close();
    }
    tallyLater() {
        if (this.closed)
            return;
        this.#timer = setTimeout(() => {
            this.putTallies().catch((error) => console.warn(`cannot queue tallies; keeping them in memory: ${error}`));
        }, TALLY_MS);
    }
    /** Move the tallies into the outbox; they stay where they are while that is full. */
    async putTallies() {
        clearTimeout(this.#timer);
        const entries = this.tally.take();
        const batch = { size: entries.length };
        unsaved.add(batch);
        try {
            await this.put(entries);
        }
        catch (error) {
            this.tally.restore(entries);
            throw error;
        }
        finally {
            unsaved.delete(batch);
        }
    }
    async #run() {
        while (this.#wanted && !this.closed) {
            this.#wanted = false;
            const pauseMs = await this.sendPass();
            await this.#resolveFlushes().catch(() => { }); // the next pass reports a broken outbox
            if ((pauseMs === undefined && !this.#flushes.length) || this.closed)
                continue;
            this.#wanted = true;
            await sleep(pauseMs ?? POLL_MS);
        }
        this.#running = undefined;
        for (const { resolve } of this.#flushes.splice(0))
            resolve(); // it was closed
    }
    async #resolveFlushes() {
        if (!this.#flushes.length)
            return;
        const flushes = [...this.#flushes];
        const first = await this.firstUnsent();
        const finished = new Set(flushes.filter(({ last }) => last < first));
        this.#flushes = this.#flushes.filter((each) => !finished.has(each));
        for (const { resolve } of finished)
            resolve();
    }
    /** The number of the oldest unsent entry, or Infinity. */
    async firstUnsent() {
        const done = new Set(this.#done);
        const rows = await this.outbox.after(0, done.size + 1);
        return rows.find(([number]) => !done.has(number))?.[0] ?? Infinity;
    }
    /**
     * Send the queued entries, unless another process does. Returns the pause before another pass, if
     * one is needed. Passes must not overlap.
     */
    async sendPass(guard) {
        try {
            return await this.#sendIfClaimed(async () => {
                await guard?.();
                if ((await this.outbox.holdsClaim?.()) === false)
                    throw new TallyringError("this process stalled, and another took over the outbox");
            });
        }
        catch (error) {
            if (!this.closed)
                console.warn(`delivery failed; entries stay queued: ${error}`);
            return AGAIN_MS;
        }
    }
    async #sendIfClaimed(guard) {
        if (!this.#done.size && !(await this.outbox.after(0, 1)).length)
            return undefined;
        try {
            if ((await this.outbox.claimSending?.()) === false)
                return POLL_MS;
            await this.#removeDone();
            const [again, retryAt] = [new Set(), nowMs() + AGAIN_MS];
            let number = await this.#sendAfter(0, again, guard);
            while ((again.size || this.#done.size) && nowMs() < retryAt && !this.closed) {
                await this.#resolveFlushes();
                await sleep(POLL_MS); // new entries do not wait for those that were rejected temporarily
                if (!this.closed)
                    number = await this.#sendAfter(number, again, guard);
            }
            return again.size || this.#done.size ? 0 : undefined;
        }
        finally {
            if (!this.#done.size)
                await this.outbox.releaseClaim?.(); // else another would resend them
        }
    }
    /** Send each later entry once, and return the last number. See `#sendPart`. */
    async #sendAfter(number, again, guard) {
        for (;;) {
            const rows = await this.outbox.after(number, BATCH);
            number = rows.at(-1)?.[0] ?? number;
            for (const part of parts(rows.filter(([number]) => !this.#done.has(number))))
                if (!this.closed)
                    await this.#sendPart(part, again, guard);
            if (this.closed || rows.length < BATCH)
                return number;
            await this.#resolveFlushes();
        }
    }
    /**
     * Send entries in one request, and add the names of those that are to be sent again. An actor's
     * later word waits for the earlier one, which would else come last and stand.
     */
    async #sendPart(part, again, guard, withoutKeys = false) {
        const ready = part.filter(([, entry]) => entry.actor == null || !again.has(nameOf(entry)));
        if (!ready.length)
            return;
        const { results, expired } = await this.#sender.send(ready, guard, withoutKeys);
        const late = [];
        for (const [[number, entry], answer] of results) {
            if (answer instanceof Refused)
                continue;
            this.#done.add(number);
            if (!answer.late?.length)
                continue;
            console.warn(`entry arrived too late for ${answer.late.join(", ")}:`, entry);
            late.push([entry, { ...answer, late: answer.late }]);
        }
        for (const [entry, written] of late) {
            try {
                await this.onLate?.(entry, written);
            }
            catch (failure) {
                console.error("onLate failed:", failure);
            }
        }
        if (this.closed)
            return; // `close` has handed them back, or left them to the next process
        const kept = [];
        for (const [[number, entry], answer] of results) {
            if (!(answer instanceof Refused))
                continue;
            if (this.#isTemporary(entry, answer)) {
                again.add(nameOf(entry));
            }
            else if (!this.onRefused) {
                console.error(`queued entry rejected: ${answer}`, entry);
                kept.push([number, { ...answer.problem, status: answer.status }]);
            }
            else if (await this.#callOnRefused(entry, answer)) {
                this.#done.add(number);
            }
            else {
                again.add(nameOf(entry));
            }
        }
        await this.#removeDone();
        if (kept.length)
            await this.outbox.mark(kept);
        if (expired.length && !this.closed)
            await this.#sendPart(expired, again, guard, true);
    }
    /** Remove what is done from the outbox; it stays noted where that fails, as on a full disk. */
    async #removeDone() {
        if (!this.#done.size)
            return;
        try {
            await this.outbox.remove([...this.#done]);
            this.#done.clear();
        }
        catch (error) {
            if (!this.closed)
                console.warn(`cannot remove sent entries from the outbox: ${error}`);
        }
    }
    #isTemporary(entry, error) {
        if (error.code !== "unknown_board")
            return passes(error);
        const isRecent = Number(entry.at) > Date.now() - BOARD_ARRIVES_MS;
        if (!isRecent && !passes(error))
            return false;
        if (error.message !== this.#lastWarning)
            console.warn(`retrying in case the board is new: ${error}`);
        this.#lastWarning = error.message;
        return true;
    }
    /** Returns false if the callback failed. */
    async #callOnRefused(entry, error) {
        try {
            await this.onRefused?.(entry, error);
            return true;
        }
        catch (failure) {
            console.error("onRefused failed and will be retried:", failure);
            return false;
        }
    }
}
