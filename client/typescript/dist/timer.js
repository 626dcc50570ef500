// Made by `make typescript` from 022022965dd1a478
/** Times one attempt without charging the region for this process's own delays; see timer.py. */
import { nowMs } from "./regions.js";
const STEP_MS = 100;
const STEP_MAX_MS = 150; // the most that one step counts
/** Aborts `signal` after `limitMs` of the region's own time, or at `endsAt`. Always call `stop`. */
export class Timer {
    limitMs;
    endsAt;
    #controller = new AbortController();
    signal = this.#controller.signal;
    #steppedAt = nowMs();
    #countedMs = 0;
    #handle;
    constructor(limitMs, endsAt = Infinity) {
        this.limitMs = limitMs;
        this.endsAt = endsAt;
        this.#schedule();
    }
    /** How long the region has had so far. */
    get ownMs() {
        return this.#countedMs + Math.min(nowMs() - this.#steppedAt, STEP_MAX_MS);
    }
    /** Whether the region has used up `limitMs`. */
    get isOverdue() {
        return this.#countedMs >= this.limitMs;
    }
    stop() {
        clearTimeout(this.#handle);
    }
    #remainingMs() {
        return Math.min(this.limitMs - this.#countedMs, this.endsAt - this.#steppedAt);
    }
    #schedule() {
        const delayMs = Math.max(0, Math.min(Math.ceil(this.#remainingMs()), STEP_MS));
        this.#handle = setTimeout(() => this.#step(), delayMs);
    }
    #step() {
        this.#countedMs = this.ownMs;
        this.#steppedAt = nowMs();
        if (this.#remainingMs() > 0)
            this.#schedule();
        else
            this.#controller.abort(new DOMException("no response in time", "TimeoutError"));
    }
}
