// Made by `make typescript` from 7e54799bee496629
/** Checks in the background whether a failed region responds again, so that no call waits for it. */
import { IS_REQUEST_SCOPED } from "../host/request-scope.js";
import { Timer, nowMs } from "../host/timer.js";
import { send } from "./exchange.js";
const TIMEOUT_MS = 2_000;
/** Probe the failed regions that a call passed over. */
export function startProbes(http, call) {
    for (const region of call.takeProbes()) {
        if (IS_REQUEST_SCOPED)
            region.reopen(); // a probe could be dropped, so a call must try it
        else
            void probe(http, region);
    }
}
async function probe(http, region) {
    const began = nowMs();
    if (await wouldDelayCalls(http, region))
        region.failed(began, true);
    else
        region.reopen();
}
/** Any other prompt outcome is left to a call: a proxy may serve only the API's paths. */
async function wouldDelayCalls(http, region) {
    // An agent that is starting, or whose disk stalls, is alive but keeps requests waiting.
    const url = region.url + (region.takesWrites ? "/readyz" : "/readyz?for=reads");
    const timer = new Timer(TIMEOUT_MS);
    try {
        const reply = await send(http, url, { method: "GET", headers: {}, body: null, repeatable: true }, timer);
        return (await reply.json()).ready === false;
    }
    catch {
        return timer.isAborted;
    }
    finally {
        timer.stop();
    }
}
