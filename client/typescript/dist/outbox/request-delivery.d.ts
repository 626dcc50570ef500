// Made by `make typescript` from dd8470a8894f2c05
/** Delivery on hosts that drop a request's timers and connections when it ends: see host/request-scope.ts. */
import { type Entry } from "../errors.js";
import { Delivery } from "./delivery.js";
/**
 * Has no background loop, and shares no promise or timer between requests. Each flush sends from its
 * own request until its entries have left the outbox.
 *
 * A lease allows one sender at a time, which keeps likes in order and sends keyless entries once. It
 * expires if the host drops the sender. The next one resends the entries with the same keys.
 */
export declare class RequestDelivery extends Delivery {
    #private;
    put(entries: Entry[]): Promise<void>;
    /**
     * Send after a second, if the current request lasts that long, as a Durable Object does. Sending at
     * once would leave most requests' sends to be cancelled halfway.
     */
    start(): Promise<void>;
    protected tallyLater(): void;
    protected putTallies(): Promise<void>;
    protected sendThrough(last: number, isWaiting: () => boolean): Promise<void>;
}
