// Made by `make typescript` from 71f294f5b10dc4ff
/**
 * Refusals by one agent alone, or for now: another region, or a later try, may do. So may it after
 * each 5xx; but a refused entry of a batch has a code alone.
 */
const PASSING = new Set([
    ...["rate_limited", "removed", "leaving", "fork"],
    ...["busy", "internal", "not_counted", "rebuilding"],
]);
/** `entry` is that of a write which failed: given to `write` again, it counts once. */
export class TallyringError extends Error {
    entry;
}
/** No region answered in time. */
export class Unreachable extends TallyringError {
}
/** Too many entries wait already: these were not taken. */
export class OutboxFull extends TallyringError {
}
/** A region refused the request; `code` says why, as docs/errors.md lists them. */
export class Refused extends TallyringError {
    problem;
    status;
    retryAfterMs;
    code;
    constructor(problem, status, retryAfterMs) {
        super(`${problem.code ?? status}: ${problem.detail ?? "no agent answered"}`);
        this.problem = problem;
        this.status = status;
        this.retryAfterMs = retryAfterMs;
        this.code = problem.code ?? "";
    }
}
/** Whether a later try, or another region, may do. */
export function passes(error) {
    if (error instanceof Refused)
        return error.status >= 500 || PASSING.has(error.code);
    return error instanceof Unreachable;
}
