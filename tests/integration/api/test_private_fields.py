"""Reasons, moderators' names and idempotency keys reach only tokens with the `admin` scope.

Readers run the same actions, and forward the other routes with the caller's token.
"""

import re
from base64 import urlsafe_b64decode
from itertools import product

import pytest

from agent.api.routes import ROUTES
from agent.store.manual_clock import ManualClock
from tests.integration.api.test_api_auth import call, token
from tests.integration.api.test_route_contract import BODIES, REQUIRED_QUERIES
from tests.integration.fixtures.api_rig import running_api
from tests.waiting import eventually

NOON_MS, DAY_MS, CLOSED_DAY = 1_764_590_400_000, 86_400_000, "day:2025-12-01"
MODERATOR = "secret-moderator"
TOKENS = token(MODERATOR, "read write admin") + "".join(
    token(scopes.replace(" ", "-"), scopes) for scopes in ("read", "submit", "read write")
)
SECRETS = {
    MODERATOR,
    *(f"secret-{kind}-reason" for kind in ("ban", "global", "out", "set", "removal", "revision")),
    *(f"secret-{kind}-key" for kind in ("entry", "result", "retracted", "set", "counter")),
}
WINDOWS = [{"name": "all"}, {"name": "day"}]
LEAGUE = {"name": "league", "size": 5, "tiers": [{"name": "low"}, {"name": "high"}]}
BOARDS = {
    "cup": {"rule": "sum", "windows": WINDOWS, "public": True},
    "runs": {"rule": "best", "results": "keep", "windows": WINDOWS[1:], "groups": [LEAGUE]},
    "likes": {"rule": "distinct", "members": "players"},
    "track.*": {"rule": "sum", "windows": WINDOWS},
}
MEMBERS = ("ann", "eve")  # ann is corrected, and eve is banned
PATH_VALUES = {
    "board": (*BOARDS, "counters", "track.1"),
    "member": MEMBERS,
    "window": (CLOSED_DAY,),
    "grouping": ("league",),
}
QUERY_VALUES = {"window": CLOSED_DAY, "format": "jsonl", "limit": "1", "at": str(NOON_MS)}
READS = [{"board": "cup", "member": "ann"}, {"board": "cup", "window": CLOSED_DAY, "final": True}]
READ_BODIES = {
    "/v1/ranks": {"reads": [READS[0], READS[1] | {"member": "ann"}]},
    "/v1/boards/{board}/lookup": {"members": MEMBERS},
}
UNSEEDED = {"/v1/boards/{board}/overruled/{agent}/entries"}  # needs a partition, and lists scores


async def seed(api):
    async def send(method, path, **body):
        response = await call(api, MODERATOR, method, f"/v1/{path}", body or None)
        assert response.status < 300, response

    async def has_version(version):
        path = f"/v1/boards/cup/windows/{CLOSED_DAY}/final?version={version}"
        return (await call(api, MODERATOR, "GET", path)).status == 200

    for board, definition in BOARDS.items():
        await send("PUT", f"boards/{board}", **definition)
    for member in MEMBERS:
        keyed = {"member": member, "at": NOON_MS}
        await send("POST", "boards/cup/entries", **keyed, add=1)
        await send("POST", "boards/track.1/entries", **keyed, add=1, key="secret-entry-key")
        for key in ("secret-result-key", "secret-retracted-key"):
            await send("POST", "boards/runs/entries", **keyed, score=1, key=key)
        await send("DELETE", f"boards/runs/results/{member}/secret-retracted-key")
        await send("PUT", f"boards/likes/actors/{member}/ann")
        await send("PUT", f"profiles/{member}", name=member)
    correction = {"reason": "secret-set-reason", "key": "secret-set-key", "at": NOON_MS + 1}
    await send("PUT", "boards/cup/entries/ann?window=all", score=5, **correction)
    await send("PUT", "counters/ann", value=5, **correction)
    await send("DELETE", "boards/cup/entries/eve?window=all&reason=secret-removal-reason")
    await send("POST", "clock", now=NOON_MS + DAY_MS)
    await eventually(lambda: has_version(0))
    window = f"boards/cup/windows/{CLOSED_DAY}"
    await send("PUT", f"{window}/disqualifications/eve", reason="secret-out-reason")
    await send("PUT", "boards/cup/bans/eve", reason="secret-ban-reason")
    await send("PUT", "bans/eve", reason="secret-global-reason")
    for version in (1, 2):  # the first becomes history
        await send("POST", f"{window}/certify", revise=True, reason="secret-revision-reason")
        await eventually(lambda version=version: has_version(version))
    at = NOON_MS + DAY_MS  # keys of the closed day have expired
    await send("POST", "counters/ann", by=1, key="secret-counter-key", at=at)
    await send("POST", "boards/cup/entries", member="ann", add=1, key="secret-entry-key", at=at)
    await send("POST", "boards/runs/entries", member="ann", score=1, key="secret-result-key", at=at)


def requests_of(route):
    """Each path of a route: without options, with each of its options, and with all of them."""
    variables = re.findall(r"\{(\w+)\}", route.path)
    required = REQUIRED_QUERIES.get(route.name or route.function.__name__, {})
    options = {
        each.name: QUERY_VALUES.get(each.name, "true")
        for each in route.query
        if each.name in QUERY_VALUES or each.default is False
    }
    queries = [{}, *({name: value} for name, value in options.items()), options]
    for values in product(*(PATH_VALUES.get(name, ("ann",)) for name in variables)):
        path = route.path.format_map(dict(zip(variables, values, strict=True)))
        for query in queries if route.scope != "admin" else [{}]:
            yield f"{path}?{'&'.join(map('='.join, (required | query).items()))}"


async def fetch(api, caller, method, path, body=None):
    """The status and text of a response, or of a stream's first event, with what it links to."""
    headers = {"Authorization": f"Bearer {caller}", "Tallyring-Player": "ann"} if caller else {}
    async with api.session.request(method, api.url + path, json=body, headers=headers) as response:
        if response.content_type == "text/event-stream":
            content = await response.content.readuntil(b"data:") + await response.content.readline()
        else:
            content = await response.read()
    text = f"{response.headers} {content.decode(errors='replace')}"
    if signed := re.search(r'"url":"(/v1/[^"]+)"', text):
        text += (await fetch(api, None, "GET", signed[1]))[1]
    for cursor in re.findall(r'"next":"([\w-]{12,})"', text):
        text += str(urlsafe_b64decode(cursor + "A==="))
    return response.status, text


async def secrets_seen(api, caller, routes):
    """The secrets by route, and the routes that have served the caller."""
    seen, served = {}, set()
    for route in routes:
        body = READ_BODIES.get(route.path) or BODIES.get(route.name or route.function.__name__, {})
        for path in dict.fromkeys(requests_of(route)):
            status, text = await fetch(
                api, caller, route.method, path, body if route.bodies else None
            )
            if status < 300:
                served.add(route)
            elif status in (401, 403) and route.is_public is None:
                break
            if secrets := {each for each in SECRETS if each in text}:
                seen.setdefault(f"{route.method} {route.path}", set()).update(secrets)
    return seen, served


@pytest.fixture
async def api(tmp_path):
    (tmp_path / "tokens.toml").write_text(TOKENS)
    clock = ManualClock(NOON_MS + 10)
    async with running_api(tmp_path, clock=clock, keeps=True, tokens_file="tokens.toml") as api:
        await seed(api)
        yield api


async def test_no_route_shows_private_fields_without_the_admin_scope(api):
    reads = [route for route in ROUTES if route.scope == "read"]
    seen, served = await secrets_seen(api, MODERATOR, reads)
    assert set().union(*seen.values()) == SECRETS
    assert {route.path for route in reads if route not in served} == UNSEEDED

    readable = served
    reads_first = sorted(
        ROUTES, key=lambda route: (route.scope != "read", route.method == "DELETE")
    )
    for caller in (None, "read", "submit", "read-write"):
        seen, served = await secrets_seen(api, caller, reads_first)
        assert seen == {}, caller
        assert caller != "read" or served >= readable


async def test_results_are_paged_without_their_keys(api):
    path, pages = f"/v1/boards/runs/results/ann?window={CLOSED_DAY}&limit=1", []
    pages.append((await call(api, "read", "GET", path)).body)
    pages.append((await call(api, "read", "GET", f"{path}&cursor={pages[0]['next']}")).body)
    rows = [(row["key"], row["retracted"]) for page in pages for row in page["results"]]
    assert (rows, pages[1]["next"]) == ([("", False), ("", True)], None)
    # A key as the cursor would let a caller find the stored keys by bisection.
    assert (await call(api, "read", "GET", f"{path}&cursor=secret")).code == "malformed"
