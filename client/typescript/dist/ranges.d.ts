// Made by `make typescript` from a9251467a02c5aa5
/** Recognizes a range of windows, such as `day:2026-12-01..2026-12-15`. */
/** Whether a `window` argument names a range, which the agent computes on its first read. */
export declare function isRange(window: unknown): boolean;
