"""A token may do what its scopes and boards allow, and changes apply within a second."""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import re
import signal
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import pytest
import pytest_asyncio
from aiohttp import web
from structlog.testing import capture_logs

from agent.api import live
from agent.api.http.route import Route
from agent.api.routes import ROUTES
from agent.errors import ConfigError, Unavailable
from agent.service.tokens import CHECK_AGAIN_S, TokenStore, read_tokens
from agent.store.manual_clock import ManualClock
from cluster.local_ring.agent import free_port
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.api_rig import Answer, Api, running_api
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.unit.test_private_files import folder  # noqa: F401

pytestmark = pytest.mark.asyncio(loop_scope="module")

START_MS = 1_700_000_000_000
PAGE = "https://play.example"
PAGE_OF_RANKS = "/v1/boards/other/entries"


def token(name: str, scopes: str, boards: str = "*") -> str:
    digest = hashlib.sha256(name.encode()).hexdigest()
    listed = ", ".join(f'"{scope}"' for scope in scopes.split())
    return (
        f'[[token]]\nname = "{name}"\nsha256 = "{digest}"\n'
        f'scopes = [{listed}]\nboards = "{boards}"\n'
    )


TOKENS = (
    token("boss", "read write admin")
    + token("reader", "read")
    + token("writer", "write")
    + token("game", "submit")
    + token("season", "read write", "season-*")
    + token("eu", "read write admin", "eu-*")
)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Api]:
    home = tmp_path_factory.mktemp("auth")
    (home / "tokens.toml").write_text(TOKENS)
    clock = ManualClock(START_MS)
    origins = (PAGE, f"http://127.0.0.1:{free_port()}")
    async with running_api(
        home, clock=clock, origins=origins, tokens_file="tokens.toml"
    ) as running:
        for board, rule in (("season-1", "sum"), ("other", "sum"), ("likes", "distinct")):
            answer = await call(
                running, "boss", "PUT", f"/v1/boards/{board}", {"rule": rule, "members": "players"}
            )
            assert answer.status == 200
        yield running


async def call(api: Api, who: str | None, method: str, path: str, body: object = None) -> Answer:
    headers = {} if who is None else {"Authorization": f"Bearer {who}"}
    return await api.call(method, path, body, headers=headers)


ADD = {"member": "m", "add": 1}


@pytest.mark.parametrize(
    ("who", "method", "path", "body", "status"),
    [
        (None, "GET", "/healthz", None, 200),
        (None, "GET", "/v1/ring", None, 401),
        (None, "POST", "/v1/counters/x", {"by": 1}, 401),
        ("nobody", "GET", "/v1/ring", None, 401),
        ("reader", "GET", "/v1/ring", None, 200),
        ("reader", "GET", "/metrics", None, 200),
        ("reader", "POST", "/v1/counters/x", {"by": 1}, 403),
        ("writer", "POST", "/v1/counters/x", {"by": 1}, 200),
        ("writer", "GET", "/v1/counters/x", None, 403),
        ("writer", "PUT", "/v1/boards/new", {"rule": "sum"}, 403),
        ("writer", "POST", "/v1/boards/other/reset", None, 403),
        ("writer", "DELETE", "/v1/boards/other", None, 403),
        ("writer", "POST", "/v1/clock", {"now": START_MS + 1}, 403),
        ("writer", "DELETE", "/v1/boards/other/entries/nobody", None, 200),
        ("game", "DELETE", "/v1/boards/other/entries/nobody", None, 403),
        ("game", "GET", "/v1/counters/x", None, 403),
        ("game", "POST", "/v1/counters/x", {"by": 1}, 200),
        ("game", "POST", "/v1/counters", {"x": 1}, 200),
        ("game", "POST", "/v1/boards/season-1/entries", ADD, 200),
        ("game", "POST", "/v1/entries", {"entries": [ADD | {"board": "season-1"}]}, 200),
        ("game", "POST", "/v1/boards/season-1/entries?rank=true", ADD, 200),
        ("game", "POST", "/v1/boards/season-1/entries?neighbors=1", ADD, 403),
        ("game", "PUT", "/v1/boards/likes/actors/post/ann?profiles=true", None, 403),
        ("season", "POST", "/v1/boards/season-1/entries?neighbors=1&profiles=true", ADD, 200),
        ("game", "PUT", "/v1/boards/likes/actors/post/ann", None, 200),
        ("game", "DELETE", "/v1/boards/likes/actors/post/ann", None, 200),
        ("season", "POST", "/v1/boards/season-1/entries", ADD, 200),
        ("season", "POST", "/v1/boards/other/entries", ADD, 403),
        ("season", "GET", "/v1/boards/other", None, 403),
        ("season", "GET", "/v1/boards/other/entries", None, 403),
        ("season", "GET", "/v1/boards/other/entries/m", None, 403),
        ("season", "GET", "/v1/counters/x", None, 403),
        ("season", "POST", "/v1/counters", {"x": 1}, 403),
        ("season", "POST", "/v1/entries", {"entries": [ADD | {"board": "season-1"}]}, 200),
        ("season", "POST", "/v1/entries", {"entries": [ADD | {"board": "other"}]}, 403),
    ],
)
async def test_scopes_and_boards(
    api: Api, who: str | None, method: str, path: str, body: object, status: int
) -> None:
    before = api.queue.state.lsn
    answer = await call(api, who, method, path, body)
    assert answer.status == status, answer
    if status >= 400:
        assert answer.code == {401: "unauthorized", 403: "forbidden"}[status]
        assert api.queue.state.lsn == before
    if status == 401:
        assert answer.headers["WWW-Authenticate"] == "Bearer"


# What a token for some boards may call where the path names no board: what shows nothing of a board
# or checks each board that the body names, and what everybody may call.
FOR_ANY_BOARD = {
    "POST /v1/entries",
    "POST /v1/ranks",
    "POST /v1/members/{member}/merge",
    "GET /v1/boards",
    "GET /v1/bans",
    "GET /v1/bans/{member}",
    "GET /v1/disqualifications",
    "GET /v1/finals",  # with `board`
    "GET /v1/finals/review",  # with `board`
    "GET /v1/ranks/{member}",
    "GET /v1/ring/keys",
    "POST /v1/rebuild",
    "GET /v1/rebuild",
    "GET /openapi.json",
    "GET /v1/token",
    "GET /",
    "GET /console/{file}",
    "GET /healthz",
    "GET /readyz",
    "POST /v1/peer",
    "POST /v1/peer/{shard}",
    "POST /v1/shard/{call}",  # callers prove that they are shards of this region
}


async def _refuses(api: Api, route: Route, board: str) -> bool:
    """Whether a route refuses the token for `eu-*`; nothing is sent that could change anything."""
    path = re.sub(r"\{\w+\}", "x", route.path.replace("{board}", board))
    method = "HEAD" if route.method == "GET" else route.method
    headers = {"Authorization": "Bearer eu", "Expect": "nothing"}
    async with api.session.request(method, api.url + path, headers=headers) as response:
        assert response.status in (400, 403), (route.path, response.status)
        return response.status == 403


async def test_every_route_enforces_board_restrictions(api: Api) -> None:
    for route in ROUTES:
        name, names_board = f"{route.method} {route.path}", "{board}" in route.path
        allowed = names_board or name in FOR_ANY_BOARD
        assert await _refuses(api, route, "eu-one") is not allowed, name
        assert await _refuses(api, route, "us-one") is (names_board or not allowed), name


@pytest.mark.parametrize(
    ("path", "body", "says"),
    [
        (
            "/v1/entries",
            {"entries": [ADD | {"board": "other"}]},
            "'eu-*' and cannot access 'other'",
        ),
        ("/v1/rebuild", {"boards": ["other"]}, "'eu-*' and cannot access 'other'"),
        ("/v1/rebuild", None, "all boards"),
        ("/v1/ring/leave", None, "all boards"),
    ],
)
async def test_forbidden_error_names_the_boards_and_has_a_hint(
    api: Api, path: str, body: object, says: str
) -> None:
    refused = await call(api, "eu", "POST", path, body)
    assert (refused.status, refused.code) == (403, "forbidden")
    assert says in refused.body["detail"]
    assert "use a token" in refused.body["hint"]


async def test_batched_reads_are_authorized_individually(api: Api, monkeypatch) -> None:
    monkeypatch.setattr("agent.api.page_cache.KEPT_MS", 3_600_000)
    assert (await call(api, "boss", "GET", f"{PAGE_OF_RANKS}?limit=10", None)).status == 200
    reads = {"reads": [{"board": "other"}, {"board": "season-1"}]}
    answer = await call(api, "season", "POST", "/v1/ranks", reads)
    assert answer.body["reads"][0]["code"] == "forbidden"
    assert answer.body["reads"][1]["board"] == "season-1"


async def test_the_list_shows_the_boards_of_the_token(api: Api) -> None:
    listed = await call(api, "season", "GET", "/v1/boards")
    assert [board["board"] for board in listed.body["boards"]] == ["season-1"]


async def test_disqualifications_are_listed_only_for_the_boards_of_the_token(api: Api) -> None:
    await call(api, "boss", "PUT", "/v1/boards/other/windows/all/disqualifications/eve", {})
    for who, count in (("boss", 1), ("eu", 0)):
        listed = await call(api, who, "GET", "/v1/disqualifications?member=eve")
        assert len(listed.body["disqualifications"]) == count


async def test_peers_need_no_token(api: Api) -> None:
    async with api.session.post(f"{api.url}/v1/peer", data=b"x") as response:
        assert (await response.json())["code"] == "truncated"  # from the peer protocol


async def _head(api: Api, request: str) -> str:
    """The head of an answer as it is on the wire, in lower case."""
    host, port = api.url.removeprefix("http://").split(":")
    reader, writer = await asyncio.open_connection(host, int(port))
    writer.write(f"{request}\r\nHost: {host}\r\nOrigin: {PAGE}\r\n\r\n".encode())
    head = await reader.readuntil(b"\r\n\r\n")
    writer.close()
    return head.decode().lower()


@pytest.mark.parametrize(
    ("request_line", "status"),
    [
        ("GET /healthz HTTP/1.1", 200),
        ("GET /v1/ring HTTP/1.1", 401),
        ("PATCH /healthz HTTP/1.1", 405),
        ("GET /metrics HTTP/1.1\r\nAuthorization: Bearer boss", 200),
        ("GET /v1/boards/other/live HTTP/1.1\r\nAuthorization: Bearer boss", 200),
        (f"GET {PAGE_OF_RANKS} HTTP/1.1\r\nAuthorization: Bearer boss\r\nIf-None-Match: *", 304),
        ("this is no HTTP", 400),
        ("GET / HTTP/1.1\r\nno header", 400),
    ],
)
async def test_every_response_has_the_common_headers(
    api: Api, request_line: str, status: int
) -> None:
    if status == 304:
        await api.services.projector.wait_for("other", "all", 60.0, lsn=api.queue.state.lsn)
    head = await _head(api, request_line)
    assert head.split(" ", 2)[1] == str(status)
    assert "x-content-type-options: nosniff" in head
    assert "vary: origin" in head
    if status != 400:  # of what can't be parsed no header is known
        assert f"access-control-allow-origin: {PAGE}" in head
        assert "etag" in head.partition("access-control-expose-headers:")[2]
    assert "access-control-allow-credentials" not in head


async def test_cors_preflight_succeeds_for_every_route(api: Api) -> None:
    for route in ROUTES:
        path = api.url + re.sub(r"\{\w+\}", "x", route.path)
        asks = {"Origin": PAGE, "Access-Control-Request-Method": route.method}
        async with api.session.options(path, headers=asks) as answer:
            assert (answer.status, await answer.read()) == (204, b"")
            assert answer.headers["Access-Control-Allow-Origin"] == PAGE
            assert route.method in answer.headers["Access-Control-Allow-Methods"].split(", ")
            headers = answer.headers["Access-Control-Allow-Headers"].split(", ")
            assert {name for name, _ in route.headers} | {"Authorization"} <= set(headers)


async def test_unlisted_origin_is_not_granted_cors_access(api: Api) -> None:
    for origin in ("https://evil.example", "https://play.example.evil.example", "null"):
        refused = await api.call("OPTIONS", "/v1/boards", headers={"Origin": origin})
        assert (refused.status, refused.code) == (403, "forbidden")
        assert "api.origins" in refused.body["hint"]
        assert "Access-Control-Allow-Origin" not in refused.headers
        read = await api.call("GET", "/healthz", headers={"Origin": origin})
        assert "Access-Control-Allow-Origin" not in read.headers


async def _live_url(api: Api, who: str = "season", query: str = "window=all") -> str:
    made = await call(api, who, "POST", f"/v1/boards/season-1/live?{query}")
    assert made.status == 200, made
    return str(made.body["url"])


async def test_a_live_url_opens_its_stream_and_nothing_else(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    url = await _live_url(api)
    async with api.session.get(api.url + url) as stream:
        assert stream.status == 200
        while await stream.content.readline() != b"event: top\n":
            pass
    monkeypatch.setattr(live, "LIVE_URL_S", 0)
    for wrong in (
        url.replace("season-1", "season-2"),
        url.replace("window=all", "window=day"),
        f"{url}&compare=previous",
        url.replace("/live", "/entries"),
        url.replace("token=", "token=1"),
        url[:-1],
        await _live_url(api),  # expired
        *(url.split("?")[0] + q for q in ("?token=", "?window=token=", "?token=9999999999.%FF")),
    ):
        refused = await api.get(wrong)
        assert (refused.status, refused.code) == (401, "unauthorized"), wrong
    assert (await api.call("POST", url)).status == 401


async def test_a_live_url_is_never_logged(api: Api) -> None:
    url = await _live_url(api)
    with capture_logs() as lines:
        for end in ("HTTP/x", "HTTP/1.1\r\nno header", "HTTP/1.1\r\nExpect: nothing"):
            assert " 400 " in await _head(api, f"GET {url} {end}")
    assert [line["event"] for line in lines].count("not_http") == 2
    assert {line["log_level"] for line in lines} == {"debug"}  # background loops also log these
    assert url.rpartition("token=")[2] not in str(lines)


async def test_revoking_a_token_ends_its_streams_and_urls(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("agent.service.tokens.CHECK_AGAIN_S", 0.0)
    file = api.services.config.auth.tokens_file
    assert file is not None
    file.write_text(TOKENS + token("guest", "read", "season-1"))
    os.utime(file, ns=(1, 1))
    url = await _live_url(api, "guest")
    async with api.session.get(api.url + url) as stream:
        assert stream.status == 200
        streams = api.frontend.live.streams
        with pytest.raises(Unavailable):  # its share is that of its address, not of the token
            streams.take("127.0.0.1", streams.most // 2)
        file.write_text(TOKENS)
        os.utime(file, ns=(2, 2))
        await call(api, "boss", "POST", "/v1/boards/season-1/entries", ADD)
        assert b"event: end\n" in await stream.read()
    assert (await api.get(url)).status == 401


SCRIPT = """
<script type="module">
  const agent = "AGENT", headers = {Authorization: "Bearer season"};
  const answer = await fetch(agent + "/v1/boards/season-1/live", {method: "POST", headers});
  const stream = new EventSource(agent + (await answer.json()).url);
  stream.addEventListener("top", top => fetch("/heard", {method: "POST", body: top.data}));
</script>
"""


@pytest.mark.skipif(CHROMIUM is None, reason="there is no Chromium")
@pytest.mark.slow
async def test_browser_streams_a_top_page_across_origins(api: Api, tmp_path: Path) -> None:
    heard: asyncio.Future[bytes] = asyncio.get_running_loop().create_future()

    async def serve(request: web.BaseRequest) -> web.Response:
        if request.path == "/heard" and not heard.done():
            heard.set_result(await request.read())
        return web.Response(text=SCRIPT.replace("AGENT", api.url), content_type="text/html")

    runner = web.ServerRunner(web.Server(serve))
    await runner.setup()
    origin = api.services.config.api.origins[1]
    await web.TCPSite(runner, "127.0.0.1", int(origin.rpartition(":")[2])).start()
    browser = await asyncio.create_subprocess_exec(
        *(str(CHROMIUM), "--headless", "--no-sandbox", "--disable-gpu", "--no-first-run"),
        *("--disable-background-networking", "--disable-component-update"),
        "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1",  # it calls nobody else
        f"--user-data-dir={tmp_path}",
        origin,
        stdout=asyncio.subprocess.DEVNULL,
        stderr=asyncio.subprocess.DEVNULL,
        start_new_session=True,
    )
    try:
        async with asyncio.timeout(60):
            assert json.loads(await heard)["board"] == "season-1"
    finally:
        os.killpg(browser.pid, signal.SIGKILL)
        await browser.wait()
        await runner.cleanup()


async def test_the_manual_clock_moves_forward_only(api: Api) -> None:
    moved = await call(api, "boss", "POST", "/v1/clock", {"now": "2024-01-01T00:00:00Z"})
    assert (moved.status, moved.body["now_ms"]) == (200, 1_704_067_200_000)
    body = {"rule": "latest", "ties": "member"}
    await call(api, "boss", "PUT", "/v1/boards/timed", body)
    await call(api, "boss", "POST", "/v1/boards/timed/entries", {"member": "m", "score": 1})
    assert await api.services.projector.wait_for("timed", "all", 60.0, lsn=api.queue.state.lsn)
    shown = await call(api, "boss", "GET", "/v1/boards/timed/entries/m")
    assert shown.body["reached_at"] == "2024-01-01T00:00:00.000Z"
    ahead = {"member": "m", "score": 1, "at": "2024-01-01T00:01:01Z"}
    early = await call(api, "boss", "POST", "/v1/boards/timed/entries", ahead)
    assert (early.status, early.code) == (422, "out_of_range")
    back = await call(api, "boss", "POST", "/v1/clock", {"now": START_MS})
    assert (back.status, back.code) == (422, "out_of_range")
    wrong = await call(api, "boss", "POST", "/v1/clock", {"now": "noon"})
    assert (wrong.status, wrong.code) == (400, "malformed")


async def test_tokens_file_is_reloaded_within_a_second_if_valid(tmp_path: Path) -> None:
    file = tmp_path / "tokens.toml"
    file.write_text(token("old", "read"))
    now_s = 100.0
    tokens = TokenStore(file, monotonic_s=lambda: now_s)
    known = [t.name for t in tokens.tokens()]
    assert known == ["old"]
    file.write_text(token("new", "read"))
    os.utime(file, ns=(1, 1))
    now_s += CHECK_AGAIN_S / 2
    assert [t.name for t in tokens.tokens()] == ["old"]
    now_s += CHECK_AGAIN_S
    assert [t.name for t in tokens.tokens()] == ["new"]
    file.write_text("[[token")
    os.utime(file, ns=(2, 2))
    now_s += 2 * CHECK_AGAIN_S
    assert [t.name for t in tokens.tokens()] == ["new"]
    file.unlink()
    now_s += 2 * CHECK_AGAIN_S
    assert [t.name for t in tokens.tokens()] == ["new"]


@pytest.mark.parametrize(
    "text",
    ["token = 1", '[[token]]\nname = "x"', token("x", "root"), "token = []\nother = 1"],
)
async def test_invalid_or_missing_tokens_file_is_a_config_error(tmp_path: Path, text: str) -> None:
    file = tmp_path / "tokens.toml"
    file.write_text(text)
    with pytest.raises(ConfigError, match=r"auth\.tokens_file"):
        read_tokens(file)
    with pytest.raises(ConfigError, match=r"auth\.tokens_file"):
        read_tokens(tmp_path / "absent.toml")


@pytest.fixture
def tokens_file(api, monkeypatch):
    """The agent's tokens file, reloaded on every request and restored afterwards."""
    monkeypatch.setattr("agent.service.tokens.CHECK_AGAIN_S", 0)
    path = api.services.config.auth.tokens_file
    yield path
    path.write_text(TOKENS)
    api.services.tokens.tokens()


@pytest.mark.parametrize("text", ["", "\ufeff\r\n", '# [[token]]\n# name = "reader"\n'])
async def test_removing_the_last_token_revokes_it(api, tokens_file, text):
    tokens_file.write_text(token("last", "read") + "\n", "utf-8-sig", newline="\r\n")
    assert (await call(api, "last", "GET", "/v1/boards")).status == 200
    mtime_ns = tokens_file.stat().st_mtime_ns
    tokens_file.write_text(text, "utf-8")
    os.utime(tokens_file, ns=(mtime_ns, mtime_ns))  # as deployment tools with fixed timestamps do
    assert (await call(api, "last", "GET", "/v1/boards")).code == "unauthorized"


async def test_the_manual_clock_rejects_unix_seconds(api):
    response = await call(api, "boss", "POST", "/v1/clock", {"now": api.services.now_ms() // 1_000})
    assert "milliseconds" in response.body["detail"]


async def test_an_unusable_tokens_file_raises_an_alarm_until_it_is_fixed(api, tokens_file):
    alarms = partial(alarms_of, api.services)
    for break_file in (tokens_file.unlink, lambda: tokens_file.write_text("[[token")):
        break_file()
        ring = await call(api, "boss", "GET", "/v1/ring")
        assert any("auth.tokens_file" in alarm for alarm in ring.body["alarms"])
        async with following_advice("tokens_file", "Fix the file", alarms):
            tokens_file.write_text(TOKENS + token("added", "read"))
        assert (await call(api, "added", "GET", "/v1/boards")).status == 200


async def test_a_readable_tokens_file_raises_an_alarm_until_it_is_private(folder):  # noqa: F811
    file = folder / "tokens.toml"
    file.write_text(TOKENS)
    file.chmod(0o644)
    async with running_api(folder, tokens_file=file.name) as api:
        folder.chmod(0o755)
        advice = "make the agent's user their owner, then run chmod 600"
        async with following_advice("exposed", advice, partial(alarms_of, api.services)) as message:
            named = re.findall(rf"{folder}/[\w.]+", message)
            assert str(file) in named
            for path in map(Path, named):
                os.chown(path, os.geteuid(), -1)
                path.chmod(0o600)
        assert (await call(api, "boss", "GET", "/v1/boards")).status == 200
