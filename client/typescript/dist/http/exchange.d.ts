// Made by `make typescript` from b360c41413b1ddcd
/** One HTTP exchange, with an agent or with a proxy in front of it. */
import { type TallyringError, Unreachable } from "../errors.js";
import type { Abort } from "../host/abort.js";
export type HttpRequest = {
    /** In upper case. */
    method: string;
    headers: Record<string, string>;
    body: string | null;
    /**
     * The server may have closed an idle connection. If true, the request is then sent again. If false,
     * it avoids that risk on a new connection. If undefined, it fails.
     */
    repeatable?: boolean;
    /** Called before it is sent again. The server may have received the first copy. */
    onRepeat?: (cause: Error) => void;
};
/** A response whose headers have arrived. Call exactly one of the methods that consume its body. */
export interface Reply {
    readonly status: number;
    /** `name` is in lower case. */
    header(name: string): string | undefined;
    json(): Promise<any>;
    text(): Promise<string>;
    chunks(): AsyncIterable<Uint8Array>;
    discard(): Promise<void>;
}
/** Sends one request. `abort` also interrupts the reading of the body. */
export type Http = (url: string, request: HttpRequest, abort: Abort) => Promise<Reply>;
export declare function isSuccess(reply: Reply): boolean;
/** Explain a failed request. `fetch` itself says only "fetch failed". */
export declare function unreachable(url: string, cause: any): Unreachable;
/**
 * Send a request and follow redirects. A redirect that would change the method to GET is returned,
 * because following it would turn a write into a read that succeeds.
 */
export declare function send(http: Http, url: string, request: HttpRequest, abort: Abort): Promise<Reply>;
/** Convert an unsuccessful response to an error. A proxy's error has no `code`, except 413. */
export declare function errorOf(reply: Reply): Promise<TallyringError>;
/** Parse server-sent events. Unlike `EventSource`, this also yields comments. */
export declare function events(chunks: AsyncIterable<Uint8Array>): AsyncGenerator<{
    name: string;
    id: string;
    data: string;
    comment: string;
}>;
