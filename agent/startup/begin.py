"""Establishes a starting agent's identity from its files, Redis and its peers."""

from __future__ import annotations

import asyncio
import sqlite3
import time
from collections.abc import Callable
from itertools import count

import structlog
from redis.exceptions import RedisError

from agent.config import Config
from agent.errors import ExchangeRefused, NotAdmitted, StoreError
from agent.gossip.client import Client
from agent.gossip.frame import Call, Kind, pack_call
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.ring_secret import Secrets
from agent.gossip.wire import unpack_confirmation
from agent.ranks.client import RankClient
from agent.ranks.identity_marker import read_identity_marker, write_identity_marker
from agent.replica.admission import HEARD_LATELY_S, RESEED
from agent.replica.exchange import Boot, Sender
from agent.replica.membership import Confirmation, Ring
from agent.scheduling.ring_clock import RingClock
from agent.startup.identity import (
    Answer,
    Evidence,
    decide,
    peers_to_ask,
    removed_by,
    running_copy,
)
from agent.store.identity import Identity, random_id
from agent.store.last_commit import has_last_commit
from agent.store.schema import describe_error
from agent.store.sqlite import SqliteStore
from agent.store.token import STARTS_KEPT, Token, file_id, read_token, system_id, write_token

logger = structlog.get_logger()

REDIS_TIMEOUT_S = 2.0  # timeout for reading or writing the identity marker
COPY_WAIT_S = HEARD_LATELY_S + 1.0  # until peers stop reporting a process that has exited
RETRY_S = 0.5
_call_numbers = count(1)  # below those of `Peers`


async def begin(
    config: Config,
    store: SqliteStore,
    ring_secrets: Secrets,
    client: RankClient,
    identity_above: Callable[[int], Identity],
    clock: RingClock,
) -> None:
    """Decide this process's identity, and record it in the database, token and Redis.

    Args:
        identity_above: returns a new identity whose incarnation is above the given one.
        clock: receives the peers' clock readings, so that the first write has the right time.

    Raises:
        NotAdmitted: the ring rejects this agent.
        StoreError: the database or the token cannot be written.
    """
    folder, life, ring = store.path.parent, store.life, store.state().ring
    boot = Boot(life.boot + 1, random_id())
    me = Sender(config.name, life.inc, life.log, boot)
    evidence = Evidence(
        life=life,
        file=file_id(store.path),
        token=read_token(folder),
        identity_marker=await _identity_marker(client, config.name),
        boot=boot,
        answers=await confirmations(config, ring_secrets, ring, me),
        system=system_id(store.path),
        may_lack_commits=not has_last_commit(folder, life),
        may_have_misread=ring.may_have_misread(config.name),
    )
    for name, response in evidence.answers.items():
        if isinstance(response, Confirmation):
            # This is a few seconds old if another peer was slow, which is accurate enough.
            clock.hear(name, response.now_ms, 0, evidence.answers)
    start = decide(evidence, identity_above)
    rejections = {
        n: a.reason for n, a in evidence.answers.items() if isinstance(a, ExchangeRefused)
    }
    logger.debug(
        "start_decided",
        keeps_incarnation=start.retired_because is None and start.new_inc is None,
        lacks_acknowledged_writes=start.incomplete,
        boot=boot.number,
        ended_cleanly=life.clean,
        has_token=evidence.token is not None,
        has_redis_marker=evidence.identity_marker is not None,
        confirmed_by=sorted(evidence.answers.keys() - rejections.keys()),
        not_confirmed_by=rejections,
    )
    if start.retired_because is not None:
        cause, detail = start.retired_because
        log = logger.info if cause.is_routine else logger.warning
        log("incarnation_retired", cause=cause, detail=detail)
    try:
        store.begin(boot.nonce, *start)
        store.note_commits()
    except sqlite3.Error as error:
        raise StoreError(f"cannot write {store.path}: {describe_error(error)}") from error
    except OSError as error:
        raise StoreError(f"cannot write {store.path}: {error.strerror}") from error
    life = store.life
    try:
        before = () if evidence.token is None else evidence.token.starts
        starts = (*before, time.time_ns() // 1_000_000)[-STARTS_KEPT:]
        write_token(folder, Token(life.log, life.boot, evidence.file, evidence.system, starts))
    except OSError as error:
        raise StoreError(f"cannot write the identity token in {folder}: {error}") from error
    try:
        async with asyncio.timeout(REDIS_TIMEOUT_S):
            await write_identity_marker(client, config.name, life.log, life.boot)
    except (RedisError, OSError, TimeoutError) as error:
        logger.info("start_not_noted_in_redis", error=str(error))  # the projector warns


async def _identity_marker(client: RankClient, agent: str) -> tuple[int, int] | None:
    try:
        async with asyncio.timeout(REDIS_TIMEOUT_S):
            return await read_identity_marker(client, agent)
    except (RedisError, OSError, TimeoutError):
        return None  # only a conflicting marker is evidence


async def confirmations(
    config: Config, secrets: Secrets, ring: Ring, me: Sender
) -> dict[str, Answer]:
    """Request a confirmation from every peer, which then rejects this agent's older processes.

    A new agent queries its seeds instead.

    Raises:
        NotAdmitted: this agent was removed, or a copy of it is running.
    """
    seeds = [url for seed in config.ring.seeds if (url := seed.rstrip("/"))]
    targets = peers_to_ask(ring, me.agent, config.advertise, seeds)
    client = Client.for_agent(config)
    try:
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + COPY_WAIT_S
        while True:
            # A response may be as old as its request when the slowest call ends.
            is_last_attempt = loop.time() > deadline_s
            async with asyncio.TaskGroup() as tasks:
                calls = {
                    name: tasks.create_task(
                        _request_confirmation(client, config, secrets, url, name, me)
                    )
                    for url, name in targets.items()
                }
            responses = {name: call.result() for name, call in calls.items()}
            copy = running_copy(responses.values(), me.agent, config.advertise)
            if copy is None:
                break
            if copy.answers or is_last_attempt:
                raise NotAdmitted(
                    f"another agent named {me.agent!r} is running at {copy.url}; agent names must"
                    " be unique",
                    "to replace that agent, stop it first; otherwise configure a unique name and"
                    " an empty data_dir",
                )
            await asyncio.sleep(RETRY_S)
    finally:
        await client.close()
    responses.pop("", None)
    # A peer that was not queried may be the only one that has writes which this database lost.
    unqueried = ExchangeRefused("unreachable", "its recorded URL now belongs to another agent")
    for member in ring.peers_of(me.agent):
        responses.setdefault(member.name, unqueried)
    peer = removed_by(responses)
    if peer:
        raise NotAdmitted(
            f"agent {me.agent!r} was removed from ring {config.ring.name!r} (reported by {peer})",
            RESEED,
        )
    return responses


async def _request_confirmation(
    client: Client, config: Config, secrets: Secrets, url: str, name: str, me: Sender
) -> Answer:
    call = Call(Kind.CONFIRM, config.ring.name, next(_call_numbers), me, [])
    try:
        async with asyncio.timeout(config.ring.confirm_s):
            link = PeerConnection(url, name)
            reply = await client.call(link, secrets.current(), pack_call(call))
            sender, confirmation = unpack_confirmation(reply)
    except TimeoutError:
        return ExchangeRefused("unreachable", f"no response within {config.ring.confirm_s:g} s")
    except ExchangeRefused as error:
        return error
    if name not in ("", url, sender.agent):
        return ExchangeRefused("refused", f"{url} now belongs to agent {sender.agent!r}")
    return confirmation
