"""The asyncio client: idempotent writes and reads, with failover between regions."""

from __future__ import annotations

from tallyring.methods.boards import BoardMethods
from tallyring.methods.corrections import CorrectionMethods
from tallyring.methods.counters import CounterMethods
from tallyring.methods.finals import FinalMethods
from tallyring.methods.leagues import LeagueMethods
from tallyring.methods.moderation import ModerationMethods
from tallyring.methods.profiles import ProfileMethods
from tallyring.methods.reads import ReadMethods
from tallyring.methods.writes import WriteMethods


class AsyncClient(
    WriteMethods,
    ReadMethods,
    FinalMethods,
    ProfileMethods,
    LeagueMethods,
    CounterMethods,
    CorrectionMethods,
    ModerationMethods,
    BoardMethods,
):
    """Asyncio client. One client works in any number of event loops and forked processes.

    Reads accept `window`, a name (`day` means the current day), `previous:day`, an ID or a range
    such as `day:2026-12-01..2026-12-15`, and default to the board's first window. Pass a write's
    result as `after` to read your own write.
    With `profiles=True`, each row has its member's `profile`, or None. `group` restricts a page to
    a group such as "country:DE", and ranks a member within its own group of, say, "league".
    `compare` adds each row's earlier rank as `compared_rank`. Pass "yesterday" for its rank at the
    start of today, or a certified window such as "previous".

    Args:
        urls: agent URLs, nearest first. The client fails over in this order and returns to the
            first when it recovers.
        token: a bearer token from the agents' tokens file.
        outbox: a file on a local disk that queues writes while no region accepts them. Processes
            can share it. Without it such writes raise, and `send_later` queues in memory.
        on_refused: called with each queued entry that is permanently rejected, and the error.
            A synchronous function runs in a thread. Without it, the entry stays in the outbox
            file and `flush` raises.
        on_late: called likewise with each queued entry that missed a closed window but counted in
            others, and its Written. A warning is always logged. A failed call is not repeated.
        timeout_s: the deadline for one call, including retries and any wait in the client.
        after_s: how long a rank read waits for its `after` write before returning with
            `includes_after=False`. Other reads wait for `timeout_s`, then raise TooStale.
        tls: an SSL context, for a private certificate authority or a client certificate.
        ca_file: a PEM file with the ring's certificate authority; an alternative to `tls`.
        clock: replaces `time.time` as the source of each write's default `at`, for tests.
        retry_rate_limited: if False, a write over its board's `rate` raises RateLimited at once,
            instead of waiting or being queued. Entries that are already queued are still retried.
        merge: send concurrent writes and ranks as batches, and let concurrent calls for the same
            top page share a request. Results and errors are the same either way.
    """
