/** Decides where each attempt of a call goes, and when. */
import { BadCertificate, Refused, type TallyringError, Unreachable, isRegional, passes } from "../errors.js";
import { nowMs, sleep } from "../host/timer.js";

const BACKOFF_MIN_MS = 100;
const BACKOFF_MAX_MS = 5_000;
const PROBE_MS = 1_000;
const IN_PROGRESS_MS = 900_000; // the longest extension of a call whose work continues in the agent
const RANGE_MS = 4_000; // an agent lets the read of a range wait 3 s
const RESERVE_MAX_MS = 5_000; // see `Call.reserveMs`
const RETURN_MS = 4_000; // before a stream checks nearer regions, so that its first page does not wait
const FAILED_MOVE_MS = 30_000; // for this long, a stream does not move to a region that rejected it
export const ELSEWHERE_MS = 50; // for this long, another region is preferred if there is one
/** Errors of a region that has no ranks, or lacks the `after` write. */
const LACKS = ["rank_store_down", "too_stale"];

/** Reads that may wait for the agent's Redis. Their failure says little about the region's other reads. */
export type RedisRead = "ranks" | "lookup" | "range";

export class Region {
  failures = 0;
  failedAt = -Infinity;
  freeAt = -Infinity;
  /** If set, `freeAt` delays only these reads. */
  failedRead: RedisRead | undefined;
  /** Until then, rank reads prefer other regions. */
  ranksAt = -Infinity;
  /** Until then it is not tried as an alternative. */
  alternativeAt = -Infinity;
  /** Calls prefer other regions until it responds. */
  needsProbe = false;
  /** Until then a probe may still be running. */
  probeAt = -Infinity;

  /** Reads and writes judge a region separately. */
  constructor(
    readonly url: string,
    readonly takesWrites = false,
  ) {}

  /** Record a failed attempt that started at `began`. Concurrent failures count as one. */
  failed(began: number, timedOut: boolean, read?: RedisRead): void {
    if (began < this.failedAt) return;
    this.failedRead = read;
    this.failedAt = nowMs();
    this.failures += 1;
    if (this.failures > 1 || timedOut) {
      const growing = Math.min(BACKOFF_MIN_MS * 2 ** this.failures, BACKOFF_MAX_MS);
      const pause = timedOut ? BACKOFF_MAX_MS : growing;
      this.freeAt = this.failedAt + pause * (0.5 + Math.random() / 2);
      this.needsProbe = true;
    }
  }

  /** Whether it is held off because of a failure after `since`. */
  wasHeldOff(since: number): boolean {
    return this.failedAt > since && this.freeAt > nowMs();
  }

  /** Let a call try it, after a probe. */
  reopen(): void {
    this.needsProbe = false;
    this.probeAt = -Infinity;
  }

  /** Note that it had no current ranks to offer. This does not hold it off. */
  noAlternative(timedOut: boolean): void {
    this.needsProbe ||= timedOut;
    this.alternativeAt = nowMs() + (timedOut ? BACKOFF_MAX_MS : PROBE_MS);
  }
}

/** Yield the regions that may have current ranks. Those that had none come last. */
export function* alternatives(regions: Region[]): Generator<Region> {
  for (const region of [...regions].sort((a, b) => a.alternativeAt - b.alternativeAt || 0)) {
    if (region.needsProbe || Math.max(region.freeAt, region.alternativeAt) > nowMs()) continue;
    // Concurrent calls do not wait for it too.
    if (region.alternativeAt > -Infinity) region.alternativeAt = nowMs() + BACKOFF_MAX_MS;
    yield region;
  }
}

/** Decides when a working stream looks for a better region. */
export class Moves {
  #returnAt: number | undefined;
  readonly #barredUntil = new Map<Region, number>();

  constructor(readonly regions: Region[]) {}

  /** The regions to check after a keep-alive: all others if stale, else nearer ones. */
  due(region: Region, isStale: boolean): Region[] {
    const now = nowMs();
    this.#barredUntil.delete(region);
    this.#returnAt ??= now + RETURN_MS;
    if (now < this.#returnAt && !isStale) return [];
    this.#returnAt = now + RETURN_MS;
    const others = isStale ? this.regions : this.regions.slice(0, this.regions.indexOf(region));
    return others.filter((each) => each !== region && (this.#barredUntil.get(each) ?? now) <= now);
  }

  /** Bar the target until its first keep-alive: it may serve pages, but reject streams. */
  begin(region: Region): void {
    this.#barredUntil.set(region, nowMs() + FAILED_MOVE_MS);
  }
}

/** The attempts of one call, by the rules of client/tallyring/_http/regions.py. */
export class Call {
  #began = nowMs();
  #error: TallyringError | undefined;
  #refusedUntil = new Map<Region, number>();
  #worse: Region[] = []; // lacked ranks or a write that another region may have
  #untrusted = new Set<Region>();
  #isDefinite = true; // every attempt so far is known to have stored nothing
  #isBatch = false;
  readonly #timeoutMs: number;
  readonly #latest: number;
  regions: Region[];
  /** The region of the last attempt. */
  region: Region;
  /** Whether to wait for a rate limit, instead of throwing at once. */
  retryRateLimited = true;
  redisRead: RedisRead | undefined;
  /**
   * The end of the call's time, in which it no longer waits in a queue. An attempt that began then would
   * probably be served too late, and waste the work.
   */
  readonly reserveMs: number;

  /**
   * `endsAt` and `repeatable` may be changed between attempts. `ranks`: whether it reads ranks.
   * `first`: the URL of the preferred region.
   */
  constructor(
    regions: Region[],
    public endsAt: number,
    public repeatable = true,
    private waitMaxMs = Infinity,
    readonly ranks = false,
    first?: string,
  ) {
    this.regions = first ? [...regions].sort((a, b) => +(b.url === first) - +(a.url === first)) : regions;
    this.region = this.regions[0]!;
    this.redisRead = ranks ? "ranks" : undefined;
    this.#timeoutMs = endsAt - this.#began;
    this.reserveMs = Math.min(this.#timeoutMs / 10, RESERVE_MAX_MS);
    this.#latest = endsAt + IN_PROGRESS_MS;
  }

  /** A call with the same options and deadline, which retries only after regional errors. */
  forBatch(): Call {
    const batch = new Call(this.regions, this.endsAt, true, this.waitMaxMs, this.ranks);
    batch.#isBatch = true;
    return batch;
  }

  /** Take over from a batch that included this call, and may have stored it. */
  continueAfter(batch: Call): void {
    this.#isDefinite &&= batch.#isDefinite;
  }

  /** Whether all failed attempts certainly stored nothing. */
  get isDefinite(): boolean {
    return this.#isDefinite;
  }

  /** Whether the agent may have to compute a range first. */
  get readsRange(): boolean {
    return this.redisRead === "range";
  }

  /**
   * Exclude the last attempt's region, which lacks a board. False if it was the last one. The call no longer
   * pauses for the others: the name is as likely to be misspelled.
   */
  seekBoard(error: Refused): boolean {
    const others = this.regions.filter((each) => each !== this.region);
    if (!others.length) return false;
    this.regions = others;
    this.waitMaxMs = 0;
    const text = `${error.problem.detail} (${this.region.url}), and the other regions failed recently`;
    this.note(Object.assign(new Unreachable(text), { definite: true }));
    return true;
  }

  #freeAt(region: Region, now: number): number {
    const isExempt = region.failedRead !== undefined && region.failedRead !== this.redisRead;
    return Math.max(isExempt ? now : region.freeAt, this.#refusedUntil.get(region) ?? now, now);
  }

  /** An attempt's share of the remaining time, which leaves as much for each other available region. */
  shareMs(leftMs: number): number {
    return leftMs / (1 + this.othersAvailable());
  }

  /** How many regions, besides the last attempt's, could take this call now. */
  othersAvailable(): number {
    const now = nowMs();
    const others = this.regions.filter((its) => its !== this.region);
    return others.filter((its) => this.#freeAt(its, now) === now && !its.needsProbe).length;
  }

  /** The time until a region other than the last attempt's is available. */
  elsewhereMs(): number {
    const now = nowMs();
    const others = this.regions.filter((its) => its !== this.region);
    return Math.min(...others.map((its) => this.#freeAt(its, now) - now));
  }

  /** Wait until the next attempt may begin, and return its region. Throws the last error if time is up. */
  async next(): Promise<Region> {
    const now = nowMs();
    const lacks = (region: Region): number => +(this.ranks && region.ranksAt > now);
    const order = (a: Region, b: Region): number =>
      this.#freeAt(a, now) - this.#freeAt(b, now) || +a.needsProbe - +b.needsProbe || lacks(a) - lacks(b);
    const region = this.regions.reduce((best, its) => (order(its, best) < 0 ? its : best));
    this.#began = this.#freeAt(region, now);
    if (this.#began > this.endsAt || this.#began - now > this.waitMaxMs)
      throw this.#error ?? this.note(Object.assign(new Unreachable("all regions failed recently"), { definite: true }));
    this.region = region;
    // One call at a time tests a region that has failed, but calls that had to wait go together.
    if (region.freeAt > -Infinity && this.#began === now) region.freeAt = now + PROBE_MS;
    if (this.ranks && region.ranksAt > -Infinity) region.ranksAt = this.#began + BACKOFF_MAX_MS;
    if (this.#began > now) await sleep(this.#began - now);
    return region;
  }

  /** Note that the attempt starts, after any wait in a queue. */
  begin(): void {
    this.#began = nowMs();
  }

  /** The regions that this call passed over and that are due for a probe, now reserved. */
  takeProbes(): Region[] {
    const now = nowMs();
    const others = this.regions.filter((its) => its !== this.region);
    const due = others.filter((its) => its.needsProbe && Math.max(its.freeAt, its.probeAt) <= now);
    for (const region of due) region.probeAt = now + BACKOFF_MAX_MS;
    return due;
  }

  /** Record an error without judging any region. Returns the error to throw for the call. */
  note(error: TallyringError): TallyringError {
    if (error instanceof Refused) {
      this.#isDefinite &&= error.problem.definite === true;
      error.problem.definite = this.#isDefinite;
    } else if (error instanceof Unreachable) {
      this.#isDefinite &&= error.definite;
      error.definite = this.#isDefinite;
    }
    // `not_replicated` tells the caller that a copy exists, so later errors do not replace it.
    if (this.#error instanceof Refused && this.#error.code === "not_replicated") return this.#error;
    this.#error = error;
    return error;
  }

  /** As `note`, for an attempt that had too little time. `rebuilding` says more than that. */
  noteDeadline(error: TallyringError): TallyringError {
    return this.#error instanceof Refused && this.#error.code === "rebuilding" ? this.#error : this.note(error);
  }

  /** Whether a region has had enough of this call's time to be blamed for its timeout. */
  isFairTry(ownMs: number): boolean {
    return ownMs >= Math.max(this.#timeoutMs / 2, this.readsRange ? RANGE_MS : 0);
  }

  /** Record why an attempt failed. Throws if a retry would not help, or could count twice. */
  failed(region: Region, error: TallyringError, timedOut = false): void {
    const now = nowMs();
    this.note(error);
    if (this.#isBatch && !isRegional(error)) throw error;
    if (!(error instanceof Refused)) {
      if (error instanceof BadCertificate) this.#untrusted.add(region); // nothing was sent
      else if (!this.repeatable) throw error;
      if (this.regions.every((each) => this.#untrusted.has(each))) throw error;
      // The region's own back-off may have ended meanwhile.
      if (timedOut) this.#refusedUntil.set(region, now + ELSEWHERE_MS);
      region.failed(this.#began, timedOut, this.redisRead);
    } else if (!passes(error) || !(this.repeatable || error.problem.definite)) {
      throw error;
    } else if (error.code === "rate_limited" && !this.retryRateLimited) {
      throw error;
    } else if (error.code === "rebuilding" && this.readsRange) {
      // Another region would have to start the computation again.
      for (const its of this.regions) this.#refusedUntil.set(its, now + error.retryAfterMs + ELSEWHERE_MS);
      this.#refusedUntil.set(region, now + error.retryAfterMs);
    } else {
      if (error.problem.in_progress) {
        this.regions = [region]; // another may not know what this one is checking
        this.endsAt = Math.min(now + error.retryAfterMs + this.#timeoutMs, this.#latest);
      }
      const everywhere = error.code === "rate_limited"; // elsewhere the rate would be exceeded
      for (const its of everywhere ? this.regions : [region])
        this.#refusedUntil.set(its, now + error.retryAfterMs);
      if (LACKS.includes(error.code)) this.#worse.push(region);
    }
  }

  /**
   * Forget rejections, before the read is repeated without `after`. Regions that were abandoned come
   * last. That includes the last attempt's region only if no other was tried.
   */
  beginAgain(): void {
    const before = this.#worse.filter((its) => its !== this.region);
    const last = before.length ? before : [this.region];
    this.#refusedUntil = new Map(last.map((its) => [its, nowMs() + ELSEWHERE_MS]));
    this.#worse = [];
  }

  /** Record a success. For a while, rank reads avoid the regions that could not serve this call. */
  succeeded(region: Region): void {
    region.failures = 0;
    region.freeAt = -Infinity;
    region.needsProbe = false;
    if (!this.ranks) return;
    const lagging = this.readsRange ? [] : this.#worse; // a range lags by design
    for (const its of lagging) its.ranksAt = nowMs() + BACKOFF_MAX_MS;
    this.#worse = [];
    region.ranksAt = -Infinity;
  }
}
