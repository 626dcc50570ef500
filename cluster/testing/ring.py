"""A synchronous ring of real agents with controllable partitions, outages and time."""

from __future__ import annotations

import asyncio
from collections.abc import Coroutine, Mapping, Sequence
from contextlib import AsyncExitStack, ExitStack
from datetime import UTC, datetime, timedelta
from threading import Thread
from time import monotonic
from typing import TYPE_CHECKING, Any, Self, TypeVar

import aiohttp

from agent.store.manual_clock import ManualClock
from cluster.local_ring.convergence import pending_work
from cluster.local_ring.ring import POLL_S, LocalRing

if TYPE_CHECKING:
    from tallyring import AsyncClient, Client

T = TypeVar("T")

# Results must not depend on the speed of the test machine or on cached pages.
SETTINGS: dict[str, dict[str, Any]] = {
    "agent": {"clock": "manual"},
    "api": {"cache_top_pages": False, "late_ms_max": 600_000, "rank_wait_s": 4, "shard_read_s": 5},
    "gossip": {"interval_s": 0.1, "backoff_max_s": 0.2},
}


class Ring:
    """One agent and one Valkey per region, on loopback. Use it as a context manager.

    The links run on a background thread, so it works in synchronous and asyncio tests.

    Args:
        regions: the region names.
        now: the initial time, with a time zone. Defaults to the present.
        settings: additional agent settings by section, such as {"ring": {"shards": 2}}.
            With {"agent": {"clock": "system"}}, the ring runs in real time.
    """

    def __init__(
        self,
        regions: Sequence[str] = ("eu", "us"),
        *,
        now: datetime | None = None,
        settings: Mapping[str, Mapping[str, Any]] | None = None,
    ) -> None:
        if isinstance(regions, str) or not regions or len(set(regions)) < len(regions):
            raise ValueError(f"regions: expected a list of distinct names, got {regions!r}")
        self.regions = tuple(regions)
        self._now = _aware(now or datetime.now(UTC).replace(microsecond=0))
        self._settings = SETTINGS | {
            section: {**SETTINGS.get(section, {}), **fields}
            for section, fields in (settings or {}).items()
        }
        self._partitions: list[set[str]] = []
        self._is_manual = self._settings["agent"]["clock"] == "manual"
        if now and not self._is_manual:
            raise ValueError("now: cannot be combined with the system clock")

    def __enter__(self) -> Self:
        with ExitStack() as stack:
            self._loop = asyncio.new_event_loop()
            thread = Thread(target=self._serve, name="tallyring-ring", daemon=True)
            thread.start()
            stack.callback(thread.join)
            stack.callback(self._loop.call_soon_threadsafe, self._loop.stop)
            resources = AsyncExitStack()
            stack.callback(lambda: self._run(resources.aclose()))
            self._run(self._start(resources))
            if self._is_manual:
                self.set_time(self._now)
            self.converge()
            self._cleanup = stack.pop_all()
        return self

    def __exit__(self, *exc_info: object) -> None:
        self._cleanup.close()

    def url(self, region: str) -> str:
        """Return the URL of a region's agent."""
        return self._ring[self._known(region)].url

    def redis_url(self, region: str) -> str:
        """Return the URL of a region's Valkey."""
        return self._ring[self._known(region)].redis_url

    def client(self, *regions: str, **options: Any) -> Client:
        """Return a client of these regions (default: all) that follows the ring's clock.

        `options` are passed to `tallyring.Client`. The client is closed with the ring.
        """
        try:
            from tallyring import Client  # noqa: PLC0415 -- a separate, optional package
        except ImportError as error:
            hint = "run 'pip install ./client' in a Tallyring checkout"
            raise ImportError(f"the Python client is not installed: {hint}") from error
        urls = [self.url(region) for region in regions or self.regions]
        return self._cleanup.enter_context(Client(urls, clock=self.clock, **options))

    def attach(self, client: Client | AsyncClient, *regions: str) -> None:
        """Point an existing client at these regions (default: all) until the ring is removed.

        Meanwhile it follows the ring's clock, and an empty outbox file replaces its own.
        """
        from tallyring.redirect import redirected  # noqa: PLC0415 -- a separate, optional package

        urls = [self.url(region) for region in regions or self.regions]
        self._cleanup.enter_context(redirected(client, urls, self.clock))

    @property
    def running(self) -> tuple[str, ...]:
        """The regions whose agents are running."""
        processes = {region: self._ring[region].process for region in self.regions}
        return tuple(name for name, each in processes.items() if each and each.returncode is None)

    def stop(self, region: str) -> None:
        """Kill a region's agent and Valkey, if they are running. Its disk is kept."""
        if self._known(region) in self.running:
            self._ring.kill(region)
            self._ring[region].end_valkey()

    def start(self, region: str) -> None:
        """Restart a stopped region at the same addresses, and wait until it serves ranks."""
        if self._known(region) in self.running:
            return
        if self._is_manual:  # before it listens, or it would reject queued entries as too new
            for database in self._ring[region].databases:
                ManualClock.open(database.parent, int(self.clock() * 1000)).save()
        self._run(self._ring.start(region))

    def partition(self, region: str, *more: str) -> None:
        """Disconnect these regions from all others until `heal`. Clients stay connected."""
        group = {self._known(name) for name in (region, *more)}
        if len(group) == len(self.regions):
            raise ValueError("partition: name the regions of one side only")

        async def disconnect() -> None:
            self._ring.cut_off(*group)

        self._run(disconnect())
        self._partitions.append(group)

    def heal(self) -> None:
        """End all partitions."""
        self._loop.call_soon_threadsafe(self._ring.heal)
        self._partitions.clear()

    def converge(self, timeout_s: float = 60.0) -> None:
        """Wait until each running region ranks the acknowledged writes of all that it can reach.

        Raises:
            TimeoutError: lists what was still pending.
        """
        sides: dict[tuple[bool, ...], list[str]] = {}
        for region in self._not_stopped():
            side = tuple(region in group for group in self._partitions)
            sides.setdefault(side, []).append(region)
        deadline_s = monotonic() + timeout_s
        for regions in sides.values():
            self._run(self._converge(regions, deadline_s))

    @property
    def now(self) -> datetime:
        """The ring's time. The default clock moves only through `advance` and `set_time`."""
        return self._now if self._is_manual else datetime.now(UTC)

    def clock(self) -> float:
        """Return the ring's time in Unix seconds. Pass this method as a client's `clock`."""
        return self.now.timestamp()

    def advance(self, **duration: float) -> None:
        """Move the clock forward by the arguments of `timedelta`, such as `days=1`."""
        self.set_time(self._now + timedelta(**duration))

    def set_time(self, now: datetime) -> None:
        """Set the clock of all regions, even partitioned or stopped ones. It cannot go back."""
        now = _aware(now)
        if not self._is_manual:
            raise ValueError("this ring uses the system clock, which it cannot move")
        if now < self._now and not self.running:  # otherwise an agent rejects it
            raise ValueError(f"now: {now} is before {self._now}; the clock cannot go back")
        self._run(self._set_clocks(now))
        self._now = now

    def _known(self, region: str) -> str:
        if region not in self.regions:
            raise ValueError(f"unknown region {region!r}; expected {', '.join(self.regions)}")
        return region

    def _not_stopped(self) -> list[str]:
        """Unlike `running`, this includes an agent that has crashed, which must fail the test."""
        return [region for region in self.regions if self._ring[region].process]

    def _serve(self) -> None:
        with asyncio.Runner(loop_factory=lambda: self._loop) as runner:
            runner.get_loop().run_forever()

    def _run(self, coroutine: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(coroutine, self._loop).result()

    async def _start(self, resources: AsyncExitStack) -> None:
        self._ring = LocalRing(self.regions, links=True, settings=self._settings)
        await resources.enter_async_context(self._ring)
        self._session = aiohttp.ClientSession(raise_for_status=True)
        await resources.enter_async_context(self._session)

    async def _converge(self, regions: list[str], deadline_s: float) -> None:
        while pending := await pending_work(self._ring, self._session, *regions):
            if monotonic() > deadline_s:
                raise TimeoutError(f"the ring did not converge: {'; '.join(pending)}")
            await asyncio.sleep(POLL_S)

    async def _set_clocks(self, now: datetime) -> None:
        for region in self._not_stopped():
            url, body = f"{self.url(region)}/v1/clock", {"now": now.isoformat()}
            async with self._session.post(url, json=body, raise_for_status=False) as response:
                if not response.ok:
                    raise ValueError((await response.json())["detail"])


def _aware(now: datetime) -> datetime:
    if now.tzinfo is None:
        raise ValueError("now: the datetime needs a time zone, such as tzinfo=UTC")
    return now.astimezone(UTC)
