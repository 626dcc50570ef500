// Made by `make typescript` from 244ba568757393d5
/**
 * Tallyring client for Node and browsers, with the methods and retry rules of the Python client.
 * Response types are generated from the OpenAPI document (api.d.ts).
 *
 * `client.add("trophies", "ann", 3)` takes these steps:
 *
 * 1. methods/writes.ts builds an entry, whose time and key stay the same in every retry.
 * 2. batching/sender.ts sends it, in one request with concurrent writes if there are any.
 * 3. http/transport.ts makes attempts in one region after another, until an agent responds.
 * 4. If no region accepts it and the client has an outbox, outbox/delivery.ts sends it later.
 *
 * host/ has the clock, the timers and the limits of serverless hosts. tls.ts and file-outbox.ts are
 * separate entry points, because they import Node's modules.
 *
 * Each group of methods has its own file in methods/. A class can have only one parent, so the
 * groups form a chain from base.ts to boards.ts; each uses only `BaseClient`.
 */
import { BoardMethods } from "./methods/boards.js";
export { rowOf } from "./outbox/outbox.js";
export { BadCertificate, EntriesRejected, OutboxFull, Overloaded, Refused, TallyringError, Unreachable } from "./errors.js";
/**
 * Tallyring client. `urls` lists agents, nearest first. The client fails over in this order and
 * returns to the first when it recovers.
 */
export class Client extends BoardMethods {
}
