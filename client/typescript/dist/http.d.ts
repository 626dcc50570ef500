// Made by `make typescript` from c2801bd7c74ca1c3
/** One HTTP exchange, with an agent or with a proxy in front of it. */
import { type TallyringError } from "./errors.js";
/**
 * Like `fetch`, but returns a redirect that would change the method to GET. Following it would
 * turn a write into a read that succeeds.
 */
export declare function send(url: string, request: RequestInit): Promise<Response>;
/** Convert an unsuccessful response to an error. A proxy's error has no `code`, except 413. */
export declare function errorOf(response: Response): Promise<TallyringError>;
