// Made by `make typescript` from df11deebb6f285fe
/**
 * Errors of one agent, or temporary ones: another region or a later attempt may succeed. That holds
 * for every 5xx too, but a rejected entry of a batch has only a code and no status.
 */
const PASSING = new Set([
    ...["rate_limited", "removed", "leaving", "fork"],
    ...["busy", "internal", "not_counted", "not_replicated", "rebuilding"],
]);
/** Errors that describe the region, whatever the request contains. */
const REGIONAL = new Set(["busy", "rank_store_down", "leaving", "removed", "fork"]);
/** These blame the request or its credentials. After any other proxy status, try another region. */
const FINAL_PROXY_STATUSES = [400, 401, 403, 407, 414, 431];
/** Base class of client errors. */
export class TallyringError extends Error {
    /** The entries of a failed write that were not accepted. Pass them to `write` to retry safely. */
    entries;
    /** The first of `entries`. */
    entry;
}
/** No region responded in time. */
export class Unreachable extends TallyringError {
    /** True if nothing was stored; false if that is unknown, or only some entries were. */
    definite = false;
}
/** This client had more calls than it could send in time, and this one was still waiting. */
export class Overloaded extends Unreachable {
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
    /** With `final_deleted` from `finalResults`, the windows that it skipped. */
    missed;
    constructor(problem, status, retryAfterMs) {
        super(`${problem.code ?? status}: ${problem.detail ?? "request rejected"}`);
        this.problem = problem;
        this.status = status;
        this.retryAfterMs = retryAfterMs;
        this.code = problem.code ?? "";
    }
}
/** `flush` found queued entries that cannot count. All other entries were delivered. */
export class EntriesRejected extends TallyringError {
    rejected;
    constructor(rejected, areKept) {
        const { entry, error } = rejected[0];
        const kept = areKept ? "; they stay in the outbox until discardRejected() is called" : "";
        super(`queued entries were rejected (${rejected.length})${kept}. The first is for board ${entry.board}: ${error.message}`);
        this.rejected = rejected;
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
/** Whether an error is independent of the content of its request. */
export function isRegional(error) {
    if (!(error instanceof Refused))
        return error instanceof Unreachable;
    return error.code ? REGIONAL.has(error.code) : error.status === 429;
}
/** A copy that another caller can change. */
export function copyOf(error) {
    if (error instanceof Refused)
        return new Refused(JSON.parse(JSON.stringify(error.problem)), error.status, error.retryAfterMs);
    const ErrorClass = error.constructor;
    return Object.assign(new ErrorClass(error.message, "cause" in error ? { cause: error.cause } : {}), error);
}
/** The error of a problem document that arrived inside a successful response. */
export function refusal(problem) {
    return new Refused(problem, problem.status ?? 0, 1_000);
}
/** The error for an argument that is rejected before anything is sent or queued. */
export function invalid(field, expected, value) {
    const shown = value && typeof value === "object" ? "an object" : String(value);
    const detail = `${field}: expected ${expected}, got ${shown}`;
    return new Refused({ code: "malformed", detail, definite: true }, 400, 0);
}
/** The error of a read whose `after` write did not arrive in time. */
export function late() {
    const problem = { code: "too_stale", detail: "timed out waiting for the write" };
    return new Refused(problem, 503, 1_000);
}
