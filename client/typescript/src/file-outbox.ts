/// <reference types="node" />
/** A file outbox for Node. Queued entries survive a restart and are sent by the next process. */
import { type FileHandle, open, readFile, rename, rm, stat } from "node:fs/promises";
import { utimes, writeFile } from "node:fs/promises";
import { dirname } from "node:path";
import { setTimeout as wait } from "node:timers/promises";
import { ENTRIES_MAX, MemoryOutbox } from "./delivery.js";
import { type Entry, TallyringError } from "./errors.js";

const BEAT_MS = 1_000; // between two signs of life in the lock
const DEAD_MS = 5_000; // without one: then the file is free
const LOOK_MS = 100; // between two looks at the lock
const SETTLE_MS = 1_000; // in which all that found it free have written to the lock

// Clients up to 0.5.0 also stored entries without a member.
const PUT_LINE = /^\[\[\d+,\{.*("member":|"at":.*"key":|"key":.*"at":)/s;
const REMOVAL_OR_TORN_LINE = /^(\[[\d,]*\]?|\[\[\d*(,(\{.*)?)?)?$/s;

/**
 * The format has no header. Each line is one call: a put, `[[number, entry], ...]`, or a removal,
 * `[number, ...]`. A line torn by a crash or a full disk is skipped, as its call never resolved.
 * Appends start with a newline, so the first line is either empty or a complete put.
 */
function isOutbox(lines: string[]): boolean {
  if (PUT_LINE.test(lines.find(Boolean) ?? "")) return true;
  return !lines[0] && lines.every((line) => REMOVAL_OR_TORN_LINE.test(line));
}

/** A durable outbox in an append-only file. */
export class FileOutbox extends MemoryOutbox {
  readonly #id = crypto.randomUUID();
  readonly #lock: string;
  #beat: NodeJS.Timeout | undefined; // while the lock is held
  #file: FileHandle | undefined;
  #opened: Promise<void> | undefined;
  #lines = 0;
  #last: Promise<unknown> = Promise.resolve(); // one call writes at a time

  /** Each client needs its own `path`. */
  constructor(readonly path: string) {
    super();
    this.#lock = `${path}.lock`;
  }

  override size(): Promise<number> {
    return this.#next(() => super.size());
  }

  override after(number: number, limit: number): Promise<[number, Entry][]> {
    return this.#next(() => super.after(number, limit));
  }

  override put(entries: Entry[]): Promise<void> {
    return this.#next(async () => {
      await this.#write(entries.map((entry, index) => [this.newest + 1 + index, entry]));
      await super.put(entries);
    });
  }

  override remove(numbers: number[]): Promise<void> {
    return this.#next(async () => {
      await super.remove(numbers);
      await this.#write(numbers);
      if (!this.waiting.size) await this.#file!.truncate();
      else if (this.#lines > ENTRIES_MAX) await this.#rewrite();
    });
  }

  override close(): Promise<void> {
    return this.#next(async () => {
      await this.#file!.close();
      clearInterval(this.#beat);
      if (await this.#isOwner()) await rm(this.#lock);
    });
  }

  #next<Result>(action: () => Promise<Result>): Promise<Result> {
    this.#opened ??= this.#open().catch((error) => {
      this.#opened = undefined; // the next call tries again
      throw error;
    });
    const result = Promise.all([this.#opened, this.#last]).then(action);
    this.#last = result.catch(() => {});
    return result;
  }

  /** Read the file's lines. Throws if this class did not write it. */
  async #readLines(): Promise<string[]> {
    const text = await readFile(this.path, "utf8").catch((error) => {
      if (error.code !== "ENOENT") throw error;
      return "";
    });
    const lines = text.replaceAll("\0", "").split("\n"); // a power loss can leave zeros
    if (!isOutbox(lines))
      throw new TallyringError(
        `${this.path} is not an outbox of the TypeScript client and was left unchanged`,
      );
    return lines;
  }

  async #open(): Promise<void> {
    if (!this.#beat) {
      await this.#readLines(); // never touch the lock file of another program
      await this.#own();
    }
    for (const line of await this.#readLines()) {
      let parts: (number | [number, Entry])[] = [];
      try {
        parts = JSON.parse(line);
      } catch {
        continue;
      }
      for (const part of parts) {
        if (typeof part === "number") this.waiting.delete(part);
        else this.waiting.set(...part);
        this.newest = Math.max(this.newest, typeof part === "number" ? part : part[0]);
      }
    }
    await this.#rewrite();
  }

  /**
   * Become the file's owner, unless another client shows signs of life: the lock's time changes.
   * Process ids would not tell: the first process of every container has 1.
   */
  async #own(): Promise<void> {
    const isNew = await writeFile(this.#lock, this.#id, { flag: "wx" }).then(
      () => true,
      (error) => {
        if (error.code !== "EEXIST") throw error;
        return false;
      },
    );
    if (!isNew) {
      const beatAt = () => stat(this.#lock).then((its) => its.mtimeMs, () => 0);
      const before = await beatAt();
      let now = before;
      for (let waitedMs = 0; now && now === before && waitedMs < DEAD_MS; waitedMs += LOOK_MS) {
        await wait(LOOK_MS);
        now = await beatAt();
      }
      if (now && now !== before) throw this.#inUse();
      await writeFile(this.#lock, this.#id);
      await wait(SETTLE_MS);
      if (!(await this.#isOwner())) throw this.#inUse(); // the last one to write has it
    }
    const beat = async () => {
      if (await this.#isOwner()) await utimes(this.#lock, new Date(), new Date());
    };
    this.#beat = setInterval(() => void beat().catch(() => {}), BEAT_MS).unref();
  }

  async #isOwner(): Promise<boolean> {
    return (await readFile(this.#lock, "utf8").catch(() => "")) === this.#id;
  }

  #inUse(): TallyringError {
    return new TallyringError(`${this.path} is in use: each client needs an outbox of its own`);
  }

  /** Write a file anew that has only what waits. */
  async #rewrite(): Promise<void> {
    const [fresh, rows] = [`${this.path}.new`, [...this.waiting]];
    const text = rows.length ? `${JSON.stringify(rows)}\n` : "";
    const file = await open(fresh, "w", 0o600);
    try {
      await file.writeFile(text);
      await file.sync(); // Node ignores the option `flush` before 20.10
    } finally {
      await file.close();
    }
    await rename(fresh, this.path);
    if (process.platform !== "win32") {
      const folder = await open(dirname(this.path));
      await folder.sync().finally(() => folder.close());
    }
    await this.#file?.close();
    this.#file = await open(this.path, "a");
    this.#lines = 0;
  }

  /** Append a line. An owner that stood still may have lost the file: the next one has read it. */
  async #write(parts: unknown[]): Promise<void> {
    await this.#file!.appendFile(`\n${JSON.stringify(parts)}\n`);
    await this.#file!.datasync();
    if (!(await this.#isOwner())) throw this.#inUse();
    this.#lines += 1;
  }
}
