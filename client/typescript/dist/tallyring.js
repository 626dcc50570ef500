// Made by `make typescript` from 47247ad7c39d8a64
/**
 * Tallyring client for Node and browsers, with the methods and retry rules of the Python client.
 * Response types are generated from the OpenAPI document (api.d.ts).
 *
 * Each group of methods has its own file. A class can have only one parent, so the groups form a
 * chain from methods/base.ts to methods/boards.ts; each uses only `BaseClient`.
 */
import { BoardMethods } from "./methods/boards.js";
export { BadCertificate, OutboxFull, Overloaded, Refused, TallyringError, Unreachable } from "./errors.js";
/**
 * Tallyring client. `urls` lists agents, nearest first. The client fails over in this order and
 * returns to the first when it recovers.
 */
export class Client extends BoardMethods {
}
