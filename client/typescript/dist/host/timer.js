// Made by `make typescript` from 75dfba987f98ee78
/** Times one attempt without charging the region for this process's own delays; see timer.py. */
import { Abort } from "./abort.js";
const STEP_MS = 100;
const STEPS_MIN = 10; // a late step counts for at most this fraction of the limit
/** A monotonic clock for all deadlines, since `Date` can be set back. */
export const nowMs = () => Math.floor(performance.now());
export const sleep = (ms) => new Promise((resolve) => setTimeout(resolve, ms));
/** Aborts a request after `limitMs` of the region's own time, or at `endsAt`. Always call `stop`. */
export class Timer extends Abort {
    limitMs;
    endsAt;
    onStep;
    #steppedAt = nowMs();
    #countedMs = 0;
    #handle;
    constructor(limitMs, endsAt = Infinity, 
    /** Called with the region's own time so far, while the attempt continues. */
    onStep) {
        super();
        this.limitMs = limitMs;
        this.endsAt = endsAt;
        this.onStep = onStep;
        this.#schedule();
    }
    /** How long the region has had so far. */
    get ownMs() {
        const stepMaxMs = Math.max(this.limitMs / STEPS_MIN, STEP_MS);
        return this.#countedMs + Math.min(nowMs() - this.#steppedAt, stepMaxMs);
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
        if (this.#remainingMs() > 0) {
            this.#schedule();
            this.onStep?.(this.#countedMs);
        }
        else {
            this.abort(new DOMException("no response in time", "TimeoutError"));
        }
    }
}
