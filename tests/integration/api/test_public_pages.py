"""The top page of a public board needs no token, and nothing else becomes public."""

import re

import pytest

from agent.api.routes import ROUTES
from tests.integration.api.test_api_auth import TOKENS, call
from tests.integration.fixtures.api_rig import running_api
from tests.virtual_time import idle

pytestmark = pytest.mark.virtual_time
PAGE = "/v1/boards/open/entries"


@pytest.fixture
async def api(tmp_path):
    (tmp_path / "tokens.toml").write_text(TOKENS)
    async with running_api(tmp_path, tokens_file="tokens.toml") as api:
        for board, public in (("open", True), ("closed", False), ("closing", True)):
            path, entry = f"/v1/boards/{board}", {"member": "ann", "score": 5, "data": "secret"}
            await call(api, "boss", "PUT", path, {"rule": "best", "public": public})
            position = (await call(api, "boss", "POST", f"{path}/entries", entry)).body["position"]
            assert (
                await call(api, "boss", "GET", f"{path}/entries?after={position}")
            ).status == 200
        yield api


async def test_top_page_is_public_without_data(api):
    for _ in range(2):  # the second round is served from the cache
        private = await call(api, "reader", "GET", PAGE)
        public = await api.call("GET", PAGE, headers={"Origin": "https://fans.example"})
        (row,) = private.body["entries"]
        assert row.pop("data") == "secret"
        assert public.body["entries"] == [row]
        assert private.body.keys() - public.body.keys() == {"origin"}
        assert private.headers["Cache-Control"].startswith("private")
        assert public.headers["Cache-Control"] == "public, max-age=1"
        assert public.headers["Access-Control-Allow-Origin"] == "*"
        assert public.headers["Vary"] == "Authorization"
    unchanged = await api.call("GET", PAGE, headers={"If-None-Match": public.headers["Etag"]})
    assert (unchanged.status, unchanged.headers["Cache-Control"]) == (304, "public, max-age=1")


@pytest.mark.parametrize(
    "headers", [{"Cache-Control": "no-cache"}, {"Accept": "application/msgpack"}]
)
async def test_no_header_reveals_data(api, headers):
    page = await api.call("GET", f"{PAGE}?limit=100&window=all", headers=headers)
    assert "data" not in page.body["entries"][0]


async def test_error_is_readable_by_a_page_and_not_cached(api):
    problem = await api.get(f"{PAGE}?window=week")
    assert problem.code == "unknown_window"
    assert problem.headers["Cache-Control"] == "private, no-store"
    assert problem.headers["Access-Control-Allow-Origin"] == "*"


async def test_everything_else_needs_a_token(api):
    queries = ("limit=101", "offset=1", "cursor=x", "group=a:b", "profiles=true", "after=1-1-1")
    paths = [f"{PAGE}?{query}" for query in (*queries, "compare=previous")]
    paths += ["/v1/boards/closed/entries", "/v1/boards/missing/entries"]
    for path in paths:
        assert (await api.get(path)).status == 401, path
    for route in ROUTES:
        if route.scope is not None and route.is_public is None:
            path = re.sub(r"\{\w+\}", "open", route.path)
            assert (await api.call(route.method, path)).status == 401, route.path
    assert (await call(api, "wrong", "GET", PAGE)).status == 401
    assert (await call(api, "writer", "GET", PAGE)).status == 403


async def test_ban_and_end_of_public_access_apply(api):
    path = "/v1/boards/closing"

    async def total():
        return (await api.get(f"{path}/entries")).body["total"]

    assert await total() == 1
    await call(api, "boss", "PUT", f"{path}/bans/ann", {})
    await idle()
    assert await total() == 0
    changed = await call(api, "boss", "PATCH", path, {"public": None})
    assert "public" not in changed.body["definition"]
    assert (await api.get(f"{path}/entries")).status == 401
