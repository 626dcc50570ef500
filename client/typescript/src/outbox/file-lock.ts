/// <reference types="node" />
/** A lock between processes. Node has no `flock`, so it is a file whose holder updates its time. */
import { type FileHandle, open, rename, rm, stat } from "node:fs/promises";
import { setTimeout as wait } from "node:timers/promises";
import { nowMs } from "../host/timer.js";

const BEAT_MS = 1_000; // between two updates by the holder
const DEAD_MS = 5_000; // without an update, the lock is free
const SETTLE_MS = 1_000; // in which all that found it free have replaced it

/** Process IDs could not tell whether a holder lives: the first process of every container has 1. */
export class FileLock {
  #file: FileHandle | undefined;
  #beat: NodeJS.Timeout | undefined;
  #seen = { state: "", atMs: 0 };

  constructor(readonly path: string) {}

  /** Take the lock unless it has a live holder. Repeated calls take it over from a dead one. */
  async tryAcquire(): Promise<boolean> {
    if (await this.isHeld()) return true;
    await this.release();
    const file = await open(this.path, "wx").catch((error) => {
      if (error.code !== "EEXIST") throw error;
    });
    if (!file) return this.#takeOver();
    this.#hold(file);
    return true;
  }

  /** False also if this process stalled for so long that another took over. */
  async isHeld(): Promise<boolean> {
    if (!this.#file) return false;
    const named = stat(this.path, { bigint: true }).catch(() => undefined);
    return (await this.#file.stat({ bigint: true })).ino === (await named)?.ino;
  }

  /** Whether any process has updated the lock recently. */
  isLive(): Promise<boolean> {
    return stat(this.path).then(({ mtimeMs }) => Date.now() - mtimeMs < DEAD_MS, () => false);
  }

  async release(): Promise<void> {
    const [file, isHeld] = [this.#file, await this.isHeld()];
    clearInterval(this.#beat);
    this.#file = undefined;
    await file?.close();
    if (isHeld) await rm(this.path, { force: true });
  }

  #hold(file: FileHandle): void {
    this.#file = file;
    this.#beat = setInterval(() => void file.utimes(new Date(), new Date()).catch(() => {}), BEAT_MS).unref();
  }

  async #takeOver(): Promise<boolean> {
    const state = await stat(this.path).then(({ ino, mtimeMs }) => `${ino} ${mtimeMs}`, () => "");
    if (!state || state !== this.#seen.state) this.#seen = { state, atMs: nowMs() };
    if (nowMs() - this.#seen.atMs < DEAD_MS) return false;
    const own = `${this.path}.${crypto.randomUUID()}`;
    this.#hold(await open(own, "wx"));
    await rename(own, this.path);
    await wait(SETTLE_MS);
    if (await this.isHeld()) return true; // the last one to replace it has it
    await this.release();
    return false;
  }
}
