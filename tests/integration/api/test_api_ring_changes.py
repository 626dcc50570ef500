"""Routes that change the ring refuse bad requests, and change nothing with `dry_run`."""

from __future__ import annotations

from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest

from agent.crdt.member_status import Status
from agent.crdt.slot import Kind, slot_of_one, slot_of_replica
from agent.crdt.space import RING_SPACE
from agent.gossip.peer_connection import PeerConnection
from agent.replica.features import FEATURES
from agent.replica.membership import pack_agent
from agent.replica.ring_changes import Announce, ChangeAgent
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.api_rig import Api, merge, row_of, running_api

US = "http://10.0.0.2:7401"


@pytest.fixture
async def api(tmp_path: Path) -> AsyncIterator[Api]:
    async with running_api(tmp_path) as opened:
        yield opened


async def with_us(api: Api, status: Status = Status.ACTIVE) -> None:
    """Have another agent in the ring, of which nothing was heard."""
    value = (1, int(status), pack_agent("us", US, features=FEATURES))
    await merge(api, [row_of(RING_SPACE, b"us-1", slot_of_one(Kind.AGENT), value, 11)])


def status_of(api: Api, name: str) -> Status:
    return api.queue.state.ring.agents[name].status


async def test_the_only_agent_cannot_leave(api: Api) -> None:
    for body in ({}, {"dry_run": True}):
        answer = await api.post("/v1/ring/leave", body)
        assert (answer.status, answer.code) == (409, "ring_conflict")
    assert (await api.post("/v1/counters/x", {"by": 1})).status == 200
    assert status_of(api, "eu-1") == Status.ACTIVE


async def test_leaving_refuses_writes_and_serves_reads(api: Api) -> None:
    await with_us(api)
    dry = await api.post("/v1/ring/leave", {"dry_run": True})
    assert (dry.status, dry.body["waits_for"], dry.body["status"]) == (200, ["us-1"], "active")
    assert (await api.post("/v1/counters/x", {"by": 1})).status == 200
    begun = await api.call("POST", "/v1/ring/leave")
    assert (begun.status, begun.body["status"]) == (200, "leaving")
    refused = await api.post("/v1/counters/x", {"by": 1})
    assert (refused.status, refused.code, refused.body["definite"]) == (409, "leaving", True)
    assert (await api.call("PUT", "/v1/boards/b", {"rule": "sum"})).code == "leaving"
    assert (await api.get("/v1/counters/x")).body["value"] == 1
    shown = (await api.get("/v1/ring")).body
    assert shown["leaving"] == {
        "phase": "draining",
        "waits_for": [{"name": "us-1", "rows": None}],
    }
    assert list(shown["refuses"]) == ["leaving"]
    assert (await api.get("/readyz")).status == 503
    again = await api.post("/v1/ring/leave", {})
    assert again.status == 200


async def test_removal_is_permanent_and_its_dry_run_changes_nothing(api: Api) -> None:
    await with_us(api)
    path = "/v1/ring/members/us-1/remove"
    before = api.queue.state
    dry = await api.post(path, {"dry_run": True})
    assert (dry.status, dry.body["changed"], dry.body["status"]) == (200, True, "active")
    assert "unreachable" in dry.body["says"][0]
    assert api.queue.state is before
    done = await api.call("POST", path)
    assert (done.body["status"], done.body["changed"]) == ("removed", True)
    assert status_of(api, "us-1") == Status.REMOVED
    again = await api.post(path, {})
    assert (again.status, again.body["changed"]) == (200, False)
    moved = await api.call("PUT", "/v1/ring/members/us-1/url", {"url": "http://10.0.0.9:1"})
    assert (moved.status, moved.code) == (403, "removed")


async def test_removing_a_recently_seen_agent_requires_force(api: Api) -> None:
    await with_us(api)
    heard_ms = api.services.now_ms() - 2_000
    api.links[US] = PeerConnection(US, "us-1", last_success_ms=heard_ms)
    path = "/v1/ring/members/us-1/remove"
    refused = await api.post(path, {})
    assert (refused.status, refused.code) == (409, "ring_conflict")
    assert "leave" in refused.body["hint"]
    assert (await api.post(path, {"force": True, "dry_run": True})).status == 200
    api.links[US].last_success_ms = heard_ms - 30_000
    assert (await api.post(path, {})).body["status"] == "removed"


async def test_unknown_agents_and_invalid_urls_are_rejected(api: Api) -> None:
    await with_us(api)
    for method, path, body, code in (
        ("POST", "/v1/ring/members/nobody/remove", {}, "unknown_agent"),
        ("POST", "/v1/ring/members/eu-1/remove", {}, "ring_conflict"),
        ("PUT", "/v1/ring/members/nobody/url", {"url": "http://10.0.0.9:1"}, "unknown_agent"),
        ("PUT", "/v1/ring/members/eu-1/url", {"url": US}, "ring_conflict"),
        ("PUT", "/v1/ring/members/eu-1/url", {"url": "ftp://x"}, "malformed"),
        ("PUT", "/v1/ring/members/eu-1/url", {"url": "http://[::1"}, "malformed"),
        ("PUT", "/v1/ring/members/eu-1/url", {"url": "http://a b/"}, "malformed"),
        ("PUT", "/v1/ring/members/eu-1/url", {"url": "http://0.0.0.0:7401"}, "malformed"),
        ("PUT", "/v1/ring/members/eu-1/url", {}, "malformed"),
        ("POST", "/v1/ring/leave", {"forced": True}, "malformed"),
    ):
        before = api.queue.state
        answer = await api.call(method, path, body)
        assert answer.code == code, (path, body)
        assert api.queue.state is before


async def test_removed_agent_rejects_writes_and_raises_an_alarm(api: Api) -> None:
    value = (2**32 + 1, int(Status.REMOVED), pack_agent("eu", "http://127.0.0.1:1"))
    await with_us(api)
    await merge(api, [row_of(RING_SPACE, b"eu-1", slot_of_one(Kind.AGENT), value, 12)])
    refused = await api.post("/v1/counters/x", {"by": 1})
    assert (refused.status, refused.code) == (403, "removed")
    assert "quarantine" in refused.body["hint"]
    shown = (await api.get("/v1/ring")).body
    assert any("quarantine" in alarm for alarm in shown["alarms"])
    assert list(shown["refuses"]) == ["removed"]
    text = (await api.get("/metrics")).body.decode()
    assert 'tallyring_alarm_raised{alarm="removed"} 1.0' in text
    assert 'tallyring_ring_members{status="removed"} 1.0' in text
    assert (await api.post("/v1/ring/leave", {})).code == "removed"


async def test_a_removed_agent_imports_nothing(api: Api) -> None:
    """Its peers would not take it."""
    api.services.peers.was_removed("agent 'eu-1' was removed")
    cell = ["AWIAAAABAAAAAAAAAABhbGw=", "bQ==", "TQ==", 1, 1, ""]
    body = {"ring": "test", "agent": "gone", "incarnation": "1f", "rows": [cell]}
    refused = await api.post("/v1/ring/import", body)
    assert (refused.status, refused.code) == (403, "removed")


async def test_faulty_agents_writes_are_reported_dismissed_and_discounted(api: Api) -> None:
    await with_us(api)
    space = api.queue.state.catalog.board("counters").space
    writer = slot_of_replica(Kind.INCARNATION, 99)
    await merge(api, [row_of(RING_SPACE, b"us-1", writer, (1, 1, b""), 11)])
    up, down = (slot_of_replica(kind, 99) for kind in (Kind.UP, Kind.DOWN))
    await api.post("/v1/counters/x", {"by": 5})
    await merge(api, [row_of(space, b"x", up, (2**50, 0, b""), 11)])
    await merge(api, [row_of(space, b"x", down, (7, 0, b""), 11)])
    await merge(api, [row_of(space, b"x", up, (2**63 - 1, 0, b""), 11)])
    shown = (await api.get("/v1/ring")).body
    (value,) = shown["impossible"]
    assert (value["board"], value["member"], value["kind"]) == ("counters", "x", "up")
    assert (value["value"], value["written_by"]) == ([2**63 - 1, 0], "us-1")
    assert value["sent_by"] in shown["alarms"][0]
    assert (await api.get("/v1/counters/x")).body["value"] == 5 + 2**50 - 7
    about = {"board": "counters", "member": "x", "agent": "us-1"}
    for dry, left in ((True, 5 + 2**50 - 7), (False, 5)):
        said = (await api.post("/v1/ring/discount", {**about, "dry_run": dry})).body
        assert said == {"discounted": {"all": 2**50 - 7}, "dry_run": dry}
        assert (await api.get("/v1/counters/x")).body["value"] == left
    assert (await api.post("/v1/ring/discount", about)).body["discounted"] == {}
    await merge(api, [row_of(space, b"x", up, (2**50 + 3, 0, b""), 11)])
    assert (await api.get("/v1/counters/x")).body["value"] == 8, "it counts on"
    assert (await api.post("/v1/ring/discount", {**about, "agent": "zz"})).code == "unknown_agent"
    await merge(api, [row_of(space, b"x", slot_of_replica(Kind.UP, 77), (100, 0, b""), 11)])
    assert (await api.get("/v1/counters/x")).body["value"] == 108
    unowned = await api.post("/v1/ring/discount", {"board": "counters", "member": "x"})
    assert unowned.body["discounted"] == {"all": 100}
    assert (await api.get("/v1/counters/x")).body["value"] == 8
    for agent, dry, count in (("zz", False, 0), ("us-1", True, 1)):
        body = {"agent": agent, "dry_run": dry}
        assert len((await api.post("/v1/ring/dismiss", body)).body["dismissed"]) == count
    advice = "remove the sender, then run 'tallyring ring dismiss'"
    async with following_advice("impossible", advice, partial(alarms_of, api.services)):
        assert (await api.post("/v1/ring/members/us-1/remove", {})).status == 200
        dismissal = await api.post("/v1/ring/dismiss", {"agent": "us-1"})
        assert len(dismissal.body["dismissed"]) == 1
    assert (await api.get("/v1/ring")).body["impossible"] == []
    assert (await api.get("/v1/counters/x")).body["value"] == 8


@pytest.mark.parametrize(
    ("uploads", "status", "force", "outcome"),
    [
        ((), Status.ACTIVE, False, "rejected"),
        ((), Status.ACTIVE, True, "warned"),
        (("backups",), Status.LEAVING, False, "rejected"),
        (("backups",), Status.ACTIVE, False, "accepted"),
        (None, Status.ACTIVE, False, "warned"),  # an older version
    ],
)
async def test_leaving_needs_a_remaining_agent_that_may_back_up(
    api: Api, uploads: tuple[str, ...] | None, status: Status, force: bool, outcome: str
) -> None:
    await api.queue.submit(Announce("eu", "http://127.0.0.1:1", uploads=("backups",)))
    await api.queue.submit(ChangeAgent("eu-1", url="http://127.0.0.1:2"))  # keeps the field
    for seq, (name, its_status, body) in enumerate(
        [
            (b"us-1", status, pack_agent("us", US, uploads=uploads)),
            (b"ap-1", Status.ACTIVE, pack_agent("ap", "http://127.0.0.1:3", uploads=())),
        ]
    ):
        value = (1, int(its_status), body)
        await merge(api, [row_of(RING_SPACE, name, slot_of_one(Kind.AGENT), value, 11 + seq)])
    response = await api.post("/v1/ring/leave", {"force": force})
    assert response.status == (409 if outcome == "rejected" else 200)
    assert ("backup.to" in str(response.body)) == (outcome != "accepted")
    assert (status_of(api, "eu-1") == Status.ACTIVE) == (outcome == "rejected")
