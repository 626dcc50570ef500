/** Times one attempt without charging the region for this process's own delays; see timer.py. */
import { Abort } from "./abort.js";

const STEP_MS = 100;
const STEPS_MIN = 10; // a late step counts for at most this fraction of the limit

/** A monotonic clock for all deadlines, since `Date` can be set back. */
export const nowMs = (): number => Math.floor(performance.now());
export const sleep = (ms: number) => new Promise((resolve) => setTimeout(resolve, ms));

/** Aborts a request after `limitMs` of the region's own time, or at `endsAt`. Always call `stop`. */
export class Timer extends Abort {
  #steppedAt = nowMs();
  #countedMs = 0;
  #handle: ReturnType<typeof setTimeout> | undefined;

  constructor(
    readonly limitMs: number,
    readonly endsAt = Infinity,
    /** Called with the region's own time so far, while the attempt continues. */
    readonly onStep?: (ownMs: number) => void,
  ) {
    super();
    this.#schedule();
  }

  /** How long the region has had so far. */
  get ownMs(): number {
    const stepMaxMs = Math.max(this.limitMs / STEPS_MIN, STEP_MS);
    return this.#countedMs + Math.min(nowMs() - this.#steppedAt, stepMaxMs);
  }

  /** Whether the region has used up `limitMs`. */
  get isOverdue(): boolean {
    return this.#countedMs >= this.limitMs;
  }

  stop(): void {
    clearTimeout(this.#handle);
  }

  #remainingMs(): number {
    return Math.min(this.limitMs - this.#countedMs, this.endsAt - this.#steppedAt);
  }

  #schedule(): void {
    const delayMs = Math.max(0, Math.min(Math.ceil(this.#remainingMs()), STEP_MS));
    this.#handle = setTimeout(() => this.#step(), delayMs);
  }

  #step(): void {
    this.#countedMs = this.ownMs;
    this.#steppedAt = nowMs();
    if (this.#remainingMs() > 0) {
      this.#schedule();
      this.onStep?.(this.#countedMs);
    } else {
      this.abort(new DOMException("no response in time", "TimeoutError"));
    }
  }
}
