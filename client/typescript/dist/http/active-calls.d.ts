// Made by `make typescript` from 038e7a85ab769002
export declare class ActiveCalls {
    #private;
    get count(): number;
    /** Run a call. It is not counted if `drain` has begun, so busy callers cannot prolong that. */
    track<Result>(call: () => Promise<Result>): Promise<Result>;
    /** Wait until the calls that preceded the first `drain` have ended, for at most `timeoutMs`. */
    drain(timeoutMs: number): Promise<void>;
}
