// Made by `make typescript` from da0375482f89b589
import type { Http, Reply } from "./exchange.js";
/** Like `Http`, and its replies list all their headers. */
export type NodeHttp = (...request: Parameters<Http>) => Promise<Reply & {
    headers: HeadersInit;
}>;
/**
 * Create a pool of connections. Idle ones do not keep the process running.
 *
 * `modules` has the type `any` because programs may compile without Node's type definitions.
 * `trustedCa` returns the PEM certificates that replace the default ones for the next request.
 */
export declare function nodeHttp(modules: any, trustedCa?: () => string): NodeHttp;
