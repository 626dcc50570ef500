"""Profiles over HTTP: writes, limits, batches and erasure."""

from urllib.parse import quote

import msgspec
import pytest

from tests.integration.api.test_api_auth import TOKENS, call
from tests.integration.fixtures.api_rig import running_api

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def put(api, member, **content):
    return await api.call("PUT", f"/v1/profiles/{quote(member, safe='')}", content)


async def stored(api, member):
    response = await api.get(f"/v1/profiles/{quote(member, safe='')}")
    return (
        (response.body["name"], response.body["data"]) if response.status == 200 else response.code
    )


async def test_profile_is_set_replaced_and_deleted(api):
    member, data = "a/ñ n", {"avatar": "https://example.com/a.png", "level": 2**60, "xp": 1.5}
    assert await stored(api, member) == "unknown_profile"
    assert (await put(api, member, name="Zoë <b>", data=data)).body["changed"]
    assert await stored(api, member) == ("Zoë <b>", data)
    assert not (await put(api, member, name="Zoë <b>", data=data)).body["changed"]
    await put(api, member, name="Ann")
    assert await stored(api, member) == ("Ann", None)
    old = (await put(api, member, name="Old", at="2020-01-01T00:00:00Z")).body
    assert (old["changed"], old["superseded"]) == (False, True)
    path = f"/v1/profiles/{quote(member, safe='')}"
    assert (await api.call("DELETE", f"{path}?at=5")).body["superseded"]
    assert (await api.call("DELETE", path)).body["changed"]
    assert not (await api.call("DELETE", path)).body["changed"]
    assert await stored(api, member) == "unknown_profile"


async def test_profile_is_accepted_as_msgpack(api):
    raw = msgspec.msgpack.encode({"name": "Pat", "data": [1, "x"]})
    headers = {"Content-Type": "application/msgpack"}
    assert (await api.call("PUT", "/v1/profiles/pat", raw=raw, headers=headers)).status == 200
    assert await stored(api, "pat") == ("Pat", [1, "x"])


@pytest.mark.parametrize(
    ("content", "code", "words"),
    [
        ({}, "malformed", ["name"]),
        ({"name": ""}, "malformed", ["name", "256"]),
        ({"name": "é" * 129}, "malformed", ["name", "256"]),
        ({"name": "a\0"}, "malformed", ["name", "NUL"]),
        ({"name": 5}, "malformed", ["name"]),
        ({"name": "A", "avatar": "x"}, "malformed", ["avatar"]),
        ({"name": "A", "data": "d" * 1022}, "too_large", ["data", "1024"]),
        ({"name": "A", "at": "2090-01-01T00:00:00Z"}, "out_of_range", ["at", "1m ahead"]),
    ],
)
async def test_invalid_profile_names_the_field_and_changes_nothing(api, content, code, words):
    await put(api, "kept", name="Kept")
    response = await put(api, "kept", **content)
    assert response.code == code
    assert all(word in response.body["detail"] for word in words), response.body
    assert await stored(api, "kept") == ("Kept", None)


async def test_batch_is_rejected_whole_unless_it_is_partial(api):
    rows = [
        {"member": "b1", "name": "First"},
        {"member": "b2", "name": ""},
        {"member": "b1", "name": "Again"},
        {"member": "..", "name": "Dots"},
    ]
    rejected = await api.post("/v1/profiles", {"profiles": rows})
    assert rejected.body["detail"].startswith("profiles[1].name: ")
    assert [error["index"] for error in rejected.body["errors"]] == [1, 3]
    assert await stored(api, "b1") == "unknown_profile"
    summary = (await api.post("/v1/profiles?partial=true", {"profiles": rows})).body
    assert (summary["changed"], [error["index"] for error in summary["refused"]]) == (2, [1, 3])
    assert await stored(api, "b1") == ("Again", None)
    nothing = (await api.post("/v1/profiles?partial=true", {"profiles": rows[1:2]})).body
    assert (nothing["changed"], len(nothing["refused"])) == (0, 1)


async def test_large_batch_is_listed_in_pages(api):
    names = {f"z{number:04}": f"Name {number}" for number in range(2_100)}
    rows = [{"member": member, "name": name} for member, name in names.items()]
    assert (await api.post("/v1/profiles", {"profiles": rows})).body["changed"] == len(rows)
    await api.call("DELETE", "/v1/profiles/z0005")
    del names["z0005"]
    listed, cursor = [], "z"
    while cursor is not None:
        page = (await api.get(f"/v1/profiles?limit=1000&cursor={cursor}")).body
        listed += [(row["member"], row["name"]) for row in page["profiles"]]
        cursor = page["next"]
    assert listed == [*names.items()]


async def test_erased_member_has_no_profile_and_gets_none(api):
    await put(api, "eve", name="Eve")
    assert (await api.call("DELETE", "/v1/members/eve?dry_run=true")).body["cells"] == {
        "~profiles": 1
    }
    await api.call("DELETE", "/v1/members/eve")
    assert await stored(api, "eve") == "member_erased"
    assert (await put(api, "eve", name="Eve")).code == "member_erased"
    listed = (await api.get("/v1/profiles?cursor=e&limit=1")).body["profiles"]
    assert "eve" not in [row["member"] for row in listed]


async def test_every_read_adds_profiles_only_on_request(api):
    await api.define("cup", rule="sum")
    scores = [{"member": "ann", "add": 3}, {"member": "bob", "add": 2}, {"member": "cy", "add": 1}]
    await api.post("/v1/boards/cup/entries", {"entries": scores})
    await put(api, "cy", name="Cy")
    after = "after=" + (await put(api, "ann", name="Ann", data={"level": 3})).body["position"]
    ann, cy = {"name": "Ann", "data": {"level": 3}}, {"name": "Cy", "data": None}
    reads = [{"board": "cup"}, {"board": "cup", "member": "ann"}, {"board": "cup", "member": "x"}]

    async def shown(query):
        page = (await api.get(f"/v1/boards/cup/entries?{query}")).body
        rank = (await api.get(f"/v1/boards/cup/entries/bob?neighbors=1&{query}")).body
        among = (await api.post(f"/v1/boards/cup/among?{query}", {"members": ["cy"]})).body
        top, own, _ = (await api.post(f"/v1/ranks?{query}", {"reads": reads})).body["reads"]
        rows = [*page["entries"], rank, *rank["neighbors"], *among["entries"], *top["entries"], own]
        return [row["profile"] for row in rows if "profile" in row]

    expected = [ann, None, cy, None, ann, cy, cy, ann, None, cy, ann]
    assert await shown(f"profiles=true&{after}") == expected
    for query in ("", "profiles=true", "profiles=false", "profiles=true"):  # the top is cached
        assert await shown(query) == (expected if "true" in query else [])
    mixed = {"reads": [reads[1] | {"profiles": True}, reads[1]]}
    results = (await api.post("/v1/ranks", mixed)).body["reads"]
    assert [result.get("profile") for result in results] == [ann, None]


async def test_rename_changes_only_the_etag_and_stream_of_pages_with_profiles(api):
    await api.define("live", rule="sum")
    await api.post("/v1/boards/live/entries", {"member": "lee", "add": 1})

    async def tags_after_rename(name):
        after = (await put(api, "lee", name=name)).body["position"]
        path = f"/v1/boards/live/entries?after={after}&profiles="
        return [(await api.get(path + flag)).headers["Etag"] for flag in ("false", "true")]

    async def next_row(stream):
        while not (line := await stream.content.readline()).startswith(b"data: "):
            assert line
        return msgspec.json.decode(line[6:])["entries"][0]

    before = await tags_after_rename("Lee")
    url = api.url + (await api.call("POST", "/v1/boards/live/live?profiles=true")).body["url"]
    async with (
        api.session.get(url) as named,
        api.session.get(f"{api.url}/v1/boards/live/live") as plain,
    ):
        assert (await next_row(named))["profile"]["name"] == "Lee"
        assert "profile" not in await next_row(plain)
        after = await tags_after_rename("data: x\n\nevent: end")
        assert (await next_row(named))["profile"]["name"] == "data: x\n\nevent: end"
    assert (before[0] == after[0], before[1] == after[1]) == (True, False)


async def test_reads_within_a_group_add_profiles(api):
    await api.define("clubs", rule="sum", groups=[{"name": "country"}])
    entries = [{"member": name, "add": 1, "groups": {"country": "DE"}} for name in ("gus", "gia")]
    await api.post("/v1/boards/clubs/entries", {"entries": entries})
    query = "profiles=true&after=" + (await put(api, "gus", name="Gus")).body["position"]
    page = (await api.get(f"/v1/boards/clubs/entries?group=country:DE&{query}")).body
    rank = (await api.get(f"/v1/boards/clubs/entries/gia?group=country&neighbors=1&{query}")).body
    for rows in (page["entries"], [rank, *rank["neighbors"]]):
        profiles = {row["member"]: row["profile"] for row in rows}
        assert profiles == {"gus": {"name": "Gus", "data": None}, "gia": None}


async def test_signed_stream_url_cannot_be_extended_with_profiles(tmp_path):
    (tmp_path / "tokens.toml").write_text(TOKENS)
    async with running_api(tmp_path, tokens_file=str(tmp_path / "tokens.toml")) as guarded:
        await call(guarded, "boss", "PUT", "/v1/boards/b", {"rule": "sum"})
        statuses = []
        for signed, added in (("?profiles=true", ""), ("", ""), ("", "&profiles=true")):
            created = await call(guarded, "reader", "POST", f"/v1/boards/b/live{signed}")
            async with guarded.session.get(guarded.url + created.body["url"] + added) as response:
                statuses.append(response.status)
        assert statuses == [200, 200, 401]
