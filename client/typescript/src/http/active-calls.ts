/** Counts the calls in progress, so that `close` can wait for them. */
import { TIMER_MAX_MS } from "./lanes.js";

export class ActiveCalls {
  #count = 0;
  #drained: Promise<void> | undefined;
  #onDrained: (() => void) | undefined;

  get count(): number {
    return this.#count;
  }

  /** Run a call. It is not counted if `drain` has begun, so busy callers cannot prolong that. */
  async track<Result>(call: () => Promise<Result>): Promise<Result> {
    if (this.#drained) return call();
    this.#count += 1;
    try {
      return await call();
    } finally {
      this.#count -= 1;
      if (!this.#count) this.#onDrained?.();
    }
  }

  /** Wait until the calls that preceded the first `drain` have ended, for at most `timeoutMs`. */
  drain(timeoutMs: number): Promise<void> {
    return (this.#drained ??= new Promise((resolve) => {
      if (!this.#count) return resolve();
      const timer = setTimeout(resolve, Math.min(timeoutMs, TIMER_MAX_MS));
      this.#onDrained = () => {
        clearTimeout(timer);
        resolve();
      };
    }));
  }
}
