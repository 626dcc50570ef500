"""The API accepts input in the forms that editors, HTTP libraries and older clients send."""

import pytest

from tests.integration.fixtures.api_rig import now_ms

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
async def test_json_saved_on_windows(api, encoding):
    board = f"/v1/boards/{encoding}"
    defined = await api.call("PUT", board, raw='{\r\n"rule": "sum"}\r\n\r\n'.encode(encoding))
    assert defined.status == 200
    batch = '{"entries": [{"member": "Zoë", "add": 3}]}\r\n'.encode(encoding)
    written = await api.call("POST", f"{board}/entries", raw=batch)
    assert written.body["entries"] == [{"member": "Zoë", "score": {"all": 3}}]


@pytest.mark.parametrize(
    "raw", [b"\xef\xbb\xbf", b"\xff\xfe{", b'{"Zo\xeb": 1}', b'{"a": Infinity}', b'{"a": 1e999}']
)
async def test_invalid_json_is_malformed(api, raw):
    assert (await api.call("POST", "/v1/counters", raw=raw)).code == "malformed"


async def test_unix_seconds_are_rejected_only_near_the_present(api):
    await api.define("likes", rule="distinct", members="players")
    now_s = now_ms() // 1_000
    for method, path, body in [
        ("POST", "/v1/counters/timed", {"by": 1, "at": now_s}),
        ("POST", "/v1/counters/timed", {"by": 1, "at": now_s + 0.25}),
        ("POST", "/v1/counters/timed", {"by": 1, "at": now_s, "key": "k"}),
        ("PUT", f"/v1/boards/likes/actors/post/ann?at={now_s}", None),
        ("PUT", "/v1/bans/ann", {"until": now_s + 86_400}),
    ]:
        response = await api.call(method, path, body)
        assert response.code == "out_of_range"
        assert "milliseconds" in response.body["detail"]
    for total, at in enumerate([0, 1_209_600_000, 9_000_000_000], 1):  # days in 1970
        assert (await api.post("/v1/counters/timed", {"by": 1, "at": at})).body["value"] == total


@pytest.mark.parametrize(
    ("header", "key"),
    [('"a"', "a"), (r'"b\"\\"', 'b"\\'), ('"c";v=1', "c"), ("d", "d"), ('"e', '"e')],
)
async def test_a_header_key_is_the_same_key_as_in_the_body(api, header, key):
    body = {"by": 1, "at": now_ms()}
    first = await api.post("/v1/counters/keyed", body, **{"Idempotency-Key": header})
    retry = await api.post("/v1/counters/keyed", body | {"key": key})
    assert (retry.body["duplicate"], retry.body["value"]) == (True, first.body["value"])


async def test_a_quoted_uuid_7_supplies_the_time(api):
    time = f"{now_ms():012x}"
    header = {"Idempotency-Key": f'"{time[:8]}-{time[8:]}-7000-8000-000000000000"'}
    for _ in range(2):
        assert (await api.post("/v1/counters/uuid", {"by": 1}, **header)).body["value"] == 1


async def test_after_is_a_position_and_never_a_cursor(api):
    await api.define("fans", rule="distinct", members="players")
    await api.define("laps", rule="best", results="keep", windows=[{"name": "month"}])
    for name in ("ann", "bob", "cy"):
        await api.call("PUT", f"/v1/boards/fans/actors/m/{name}")
        entry = {"member": "m", "score": 1, "key": name, "at": now_ms()}
        await api.post("/v1/boards/laps/entries", entry)
        position = (await api.call("PUT", f"/v1/bans/{name}")).body["position"]
    for path in ("/v1/bans", "/v1/boards/fans/actors/m", "/v1/boards/laps/results/m"):
        for query, last in [
            ("cursor=ann", "bob"),
            (f"after={position}", "ann"),
            (f"after={position}&cursor=ann", "bob"),
        ]:
            assert (await api.get(f"{path}?limit=1&{query}")).body["next"] == last
        rejection = await api.get(f"{path}?after=ann")
        assert (rejection.code, "`cursor`" in rejection.body["hint"]) == ("malformed", True)
    assert (await api.get("/v1/boards/laps/overruled/us/entries?after=ann")).code == "malformed"
