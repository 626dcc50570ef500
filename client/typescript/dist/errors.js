// Made by `make typescript` from 36a59f3989291ea3
/**
 * Refusals by one agent alone, or for now: another region, or a later try, may do. So may it after
 * each 5xx; but a refused entry of a batch has a code alone.
 */
const PASSING = new Set([
    ...["rate_limited", "removed", "leaving", "fork"],
    ...["busy", "internal", "not_counted", "rebuilding"],
]);
/** These blame the request or its credentials. After any other proxy status, try another region. */
const FINAL_PROXY_STATUSES = [400, 401, 403, 407, 414, 431];
/** Base class of client errors. After a failed write, pass `entry` to `write` to retry safely. */
export class TallyringError extends Error {
    entry;
}
/** No region responded in time. */
export class Unreachable extends TallyringError {
}
/** A region's TLS certificate is expired, untrusted or issued for another name. Node only. */
export class BadCertificate extends Unreachable {
}
/** The outbox or tally is full; the entries were not queued. */
export class OutboxFull extends TallyringError {
}
/** A region rejected the request. `code` is the stable error code, or empty for a proxy. */
export class Refused extends TallyringError {
    problem;
    status;
    retryAfterMs;
    code;
    constructor(problem, status, retryAfterMs) {
        super(`${problem.code ?? status}: ${problem.detail ?? "request rejected"}`);
        this.problem = problem;
        this.status = status;
        this.retryAfterMs = retryAfterMs;
        this.code = problem.code ?? "";
    }
}
/** Whether the request may succeed later or in another region. */
export function passes(error) {
    if (!(error instanceof Refused))
        return error instanceof Unreachable;
    if (!error.code)
        return !FINAL_PROXY_STATUSES.includes(error.status);
    return error.status >= 500 || PASSING.has(error.code);
}
