/** Stops one request. An `AbortController` per request would cost more than the rest of a call. */
export class Abort {
  /** Why it was aborted, or undefined. */
  reason: unknown;
  #listener: ((reason: unknown) => void) | undefined;

  get isAborted(): boolean {
    return this.reason !== undefined;
  }

  /** Replace the only listener. Throws the reason if it is too late to begin a request. */
  listen(listener: (reason: unknown) => void): void {
    if (this.isAborted) throw this.reason;
    this.#listener = listener;
  }

  abort(reason: unknown = new DOMException("the request was aborted", "AbortError")): void {
    if (this.isAborted) return;
    this.reason = reason;
    this.#listener?.(reason);
  }
}
