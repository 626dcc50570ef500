// Made by `make typescript` from dd8470a8894f2c05
/** Delivery on hosts that drop a request's timers and connections when it ends: see host/request-scope.ts. */
import { TallyringError } from "../errors.js";
import { nowMs, sleep } from "../host/timer.js";
import { Delivery, POLL_MS, TALLY_MS } from "./delivery.js";
const LEASE_MS = 2_000; // without a renewal, after which the sender's request is presumed to have ended
const RENEWAL_MS = 500;
const UNFLUSHED_MS = 2 * TALLY_MS; // by then, the timer of a live request has fired
/** Since when each client has had entries that no flush or timer has picked up, oldest first. */
const unflushedSinceMs = new Map();
/**
 * Has no background loop, and shares no promise or timer between requests. Each flush sends from its
 * own request until its entries have left the outbox.
 *
 * A lease allows one sender at a time, which keeps likes in order and sends keyless entries once. It
 * expires if the host drops the sender. The next one resends the entries with the same keys.
 */
export class RequestDelivery extends Delivery {
    #lease;
    #timerDueMs = -Infinity;
    #flushSeenMs = -Infinity;
    async put(entries) {
        await super.put(entries);
        this.#expectFlush();
    }
    /**
     * Send after a second, if the current request lasts that long, as a Durable Object does. Sending at
     * once would leave most requests' sends to be cancelled halfway.
     */
    async start() {
        if (this.closed || nowMs() < this.#timerDueMs)
            return;
        try {
            setTimeout(() => void this.#sendOnTimer(), TALLY_MS);
            this.#timerDueMs = nowMs() + TALLY_MS;
        }
        catch { } // timers are forbidden outside a request, so the entries wait for a flush
    }
    tallyLater() {
        this.#expectFlush();
        void this.start();
    }
    async putTallies() {
        try {
            await super.putTallies();
        }
        finally {
            unflushedSinceMs.delete(this);
        }
    }
    async sendThrough(last, isWaiting) {
        const isPending = async () => !this.closed && (await this.firstUnsent()) <= last;
        while (isWaiting() && (await isPending())) {
            this.#flushSeenMs = nowMs();
            const pauseMs = await this.#sendWithLease();
            if (await isPending())
                await sleep(pauseMs ?? POLL_MS);
        }
    }
    async #sendOnTimer() {
        if (this.closed)
            return;
        await this.putTallies().catch((error) => console.warn(`cannot queue tallies; keeping them in memory: ${error}`));
        this.#timerDueMs = -Infinity;
        // Leave the sending to flushes while there are any. Unlike this timer, they keep their requests alive.
        const isFlushing = nowMs() - this.#flushSeenMs <= TALLY_MS;
        const pauseMs = isFlushing ? TALLY_MS : await this.#sendWithLease();
        if (pauseMs !== undefined || this.tally.size)
            await this.start();
    }
    /** Like `sendPass`, unless another request is sending. */
    async #sendWithLease() {
        if (this.#lease && nowMs() < this.#lease.expiresAtMs)
            return POLL_MS;
        const lease = { expiresAtMs: nowMs() + LEASE_MS };
        const renewal = setInterval(() => (lease.expiresAtMs = nowMs() + LEASE_MS), RENEWAL_MS);
        this.#lease = lease;
        try {
            return await this.sendPass(async () => {
                if (this.#lease !== lease)
                    throw new TallyringError("this request stalled, and another took over the outbox");
            });
        }
        finally {
            clearInterval(renewal);
            if (this.#lease === lease)
                this.#lease = undefined;
        }
    }
    /** Note that this client has new entries, and report those that earlier requests did not flush. */
    #expectFlush() {
        for (const [delivery, sinceMs] of unflushedSinceMs) {
            if (nowMs() - sinceMs < UNFLUSHED_MS)
                break;
            unflushedSinceMs.delete(delivery);
            console.error("tallyring: a request left unsent entries, which may be lost; call ctx.waitUntil(client.flush())");
        }
        if (!unflushedSinceMs.has(this))
            unflushedSinceMs.set(this, nowMs());
    }
}
