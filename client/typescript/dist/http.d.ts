// Made by `make typescript` from 45ca2c0bc4ef5caa
/** One HTTP exchange, with an agent or with a proxy in front of it. */
import { type TallyringError, Unreachable } from "./errors.js";
/** The subset of `fetch` that the client uses. */
export type Fetch = (url: string, request: RequestInit) => Promise<Response>;
/** Explain a failed request. `fetch` itself says only "fetch failed". */
export declare function unreachable(url: string, cause: any): Unreachable;
/**
 * Like `fetch`, but returns a redirect that would change the method to GET. Following it would
 * turn a write into a read that succeeds.
 */
export declare function send(fetch: Fetch, url: string, request: RequestInit): Promise<Response>;
/** Convert an unsuccessful response to an error. A proxy's error has no `code`, except 413. */
export declare function errorOf(response: Response): Promise<TallyringError>;
/** Server-sent events, as HTML defines them; also those without data, which are comments. */
export declare function events(body: ReadableStream<Uint8Array>): AsyncGenerator<{
    name: string;
    id: string;
    data: string;
    comment: string;
}>;
