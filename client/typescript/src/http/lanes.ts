/** Bounds the attempts in flight, and queues the rest, by the rules of client/tallyring/_http/lanes.py. */
import { IS_REQUEST_SCOPED } from "../host/request-scope.js";
import { nowMs } from "../host/timer.js";

const PLACES_MIN = 16;
const PLACES_MAX = 256;
const GROWTH = 0.5; // the places that one response adds; each new place costs a handshake
const LAG_MAX_MS = 500; // with a slower event loop, more attempts would only wait in this process
const LASTING_MS = 1_000; // for how long the oldest calls must keep giving up before the newest go first
export const TIMER_MAX_MS = 2 ** 31 - 1; // `setTimeout` fires at once for a longer delay

/**
 * Requests that share a lane. `ranks` need the agent's Redis, a `read` never does, and a `lookup` does
 * in some windows. A `range` may wait for its computation. A stream holds its place only while it opens.
 */
export type Kind =
  | `${"read" | "ranks" | "lookup" | "write"}${"" | "After"}`
  | "range"
  | "rankedWrite"
  | "replicated"
  | "outbox"
  | "stream";
/** The agent delays these on purpose, so they need many places from the start. */
const DELAYED_KINDS: Kind[] = [
  "readAfter", "ranksAfter", "lookupAfter", "writeAfter", "range", "rankedWrite", "replicated",
];

/** `end` resolves the wait. It is removed when the call gives up, which frees its memory. */
type Waiter = { givesUpAt: number; end: ((isAdmitted: boolean) => void) | undefined };

/** Waiters, sorted by time. `Array.shift` would move all of a long queue for each call. */
class Queue {
  #items: Waiter[] = [];
  #start = 0;

  get length(): number {
    return this.#items.length - this.#start;
  }

  get oldest(): Waiter | undefined {
    return this.#items[this.#start];
  }

  insert(waiter: Waiter): void {
    let low = this.#start;
    let high = this.#items.length;
    while (low < high) {
      const middle = (low + high) >> 1;
      if (this.#items[middle]!.givesUpAt <= waiter.givesUpAt) low = middle + 1;
      else high = middle;
    }
    this.#items.splice(low, 0, waiter);
  }

  /** The queue must not be empty. */
  takeNewest(): Waiter {
    return this.#items.pop()!;
  }

  /** The queue must not be empty. */
  takeOldest(): Waiter {
    const waiter = this.#items[this.#start++]!;
    if (this.#start > this.length) {
      this.#items = this.#items.slice(this.#start);
      this.#start = 0;
    }
    return waiter;
  }
}

/** Measures how late the event loop runs a timer. */
class LoopLag {
  #lastMs = 0;
  #pendingSince: number | undefined;

  /** The latest known lag. Starts a new measurement unless one is pending. */
  sampleMs(): number {
    if (this.#pendingSince === undefined) {
      const began = nowMs();
      this.#pendingSince = began;
      setTimeout(() => {
        this.#lastMs = nowMs() - began;
        this.#pendingSince = undefined;
      }, 0);
    }
    return Math.max(this.#lastMs, nowMs() - this.#pendingSince);
  }
}

/** The places for attempts, and the calls that wait for one. */
export class Lane {
  #places: number;
  #inFlight = 0;
  /** May include some that have left. */
  readonly #waiters = new Queue();
  readonly #lag = new LoopLag();
  #losingSince = Infinity;
  #isOverloaded = false;
  #respondedAt = -Infinity;
  /** For how much of its own time the region has responded to none of the attempts. */
  silentMs = 0;

  constructor(readonly placesMin: number) {
    this.#places = placesMin;
  }

  /** Take a place, which the caller must `leave`. False at `givesUpAt`, or after `dismiss`. */
  async enter(givesUpAt: number): Promise<boolean> {
    if (this.#inFlight < this.#places && !this.#waiters.length) {
      this.#inFlight += 1;
      return true;
    }
    const patienceMs = Math.min(givesUpAt - nowMs(), TIMER_MAX_MS);
    if (patienceMs <= 0) return false;
    return new Promise((resolve) => {
      const expiry = setTimeout(() => {
        waiter.end = undefined;
        this.#dropOldest();
        resolve(false);
      }, patienceMs);
      const end = (isAdmitted: boolean): void => {
        clearTimeout(expiry);
        resolve(isAdmitted);
      };
      const waiter: Waiter = { givesUpAt, end };
      this.#waiters.insert(waiter);
    });
  }

  /** Free a place. */
  leave(): void {
    this.#inFlight -= 1;
    while (this.#waiters.length && this.#inFlight < this.#places) {
      const waiter = this.#isOverloaded ? this.#waiters.takeNewest() : this.#waiters.takeOldest();
      if (!waiter.end) continue;
      this.#inFlight += 1;
      waiter.end(true);
    }
    this.#resetIfEmpty();
    if (!this.#inFlight) this.#places = this.placesMin; // idle connections do not stay open
  }

  /** End every wait, so that the calls can choose another region. */
  dismiss(): void {
    while (this.#waiters.length) this.#waiters.takeOldest().end?.(false);
    this.#resetIfEmpty();
  }

  get hasWaiters(): boolean {
    return this.#waiters.length > 0;
  }

  /** Note that an attempt has had no response for so much of the region's own time. */
  noteSilence(ownMs: number): void {
    this.silentMs = Math.max(this.silentMs, Math.min(ownMs, nowMs() - this.#respondedAt));
  }

  /** Adjust the number of places. A slow region needs more for the same rate, so only errors remove any. */
  noteResponse(isBusy: boolean): void {
    this.#respondedAt = nowMs();
    this.silentMs = 0;
    if (isBusy) {
      this.#places = Math.max(this.#places - 1, this.placesMin);
    } else if (this.#waiters.length && this.#lag.sampleMs() < LAG_MAX_MS) {
      this.#places = Math.min(this.#places + GROWTH, PLACES_MAX);
    }
  }

  /** Remove the calls that have given up from the front of the queue. */
  #dropOldest(): void {
    while (this.#waiters.oldest && !this.#waiters.oldest.end) {
      this.#waiters.takeOldest();
      this.#losingSince = Math.min(this.#losingSince, nowMs());
      this.#isOverloaded = nowMs() - this.#losingSince >= LASTING_MS;
    }
    this.#resetIfEmpty();
  }

  #resetIfEmpty(): void {
    if (this.#waiters.length) return;
    this.#losingSince = Infinity;
    this.#isOverloaded = false;
  }
}

/** A client's lanes: one per region and kind of request. */
export class Lanes {
  readonly #lanes = new Map<string, Lane>();

  of(url: string, kind: Kind): Lane {
    const key = `${kind} ${url}`;
    let lane = this.#lanes.get(key);
    if (!lane) {
      lane = new Lane(placesMin(kind));
      this.#lanes.set(key, lane);
    }
    return lane;
  }
}

function placesMin(kind: Kind): number {
  // Such a host bounds the connections itself, and a request that it drops would keep its places.
  if (IS_REQUEST_SCOPED) return Infinity;
  return DELAYED_KINDS.includes(kind) ? PLACES_MAX : PLACES_MIN;
}
