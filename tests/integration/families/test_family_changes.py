"""Definitions, resets, moderation and tokens of families, on one agent."""

from urllib.parse import quote

import pytest
import pytest_asyncio

from agent.boards import definition_changes
from agent.ranks import family_index
from agent.ranks.keys import Keys
from tests.integration.api.test_api_auth import call, token
from tests.integration.fixtures.api_rig import running_api
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

TOKENS = (
    token("boss", "read write admin")
    + token("web", "submit")
    + token("some", "read write admin", "t.a*")
    + token("short", "read write admin", "t.?")
    + token("whole", "read write admin", "t.*")
)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    folder = tmp_path_factory.mktemp("families")
    (folder / "tokens").write_text(TOKENS)
    async with running_api(folder, tokens_file="tokens", keeps=True) as api:
        yield api


class Family:
    """A family of its own for each test."""

    def __init__(self, api, prefix):
        self.api, self.prefix, self.name = api, prefix, f"{prefix}*"

    async def call(self, method, path, body=None, who="boss"):
        """`@` in the path stands for the family's prefix."""
        return await call(self.api, who, method, path.replace("@", self.prefix), body)

    async def ok(self, method, path, body=None, who="boss"):
        answer = await self.call(method, path, body, who)
        assert answer.status == 200, answer
        state = self.api.queue.state
        assert await self.api.services.projector.wait_for("counters", "all", 60.0, lsn=state.lsn)
        return answer.body

    async def play(self, **scores_by_suffix):
        entries = [
            {"board": self.prefix + suffix, "member": member, "score": score}
            for suffix, scores in scores_by_suffix.items()
            for member, score in scores.items()
        ]
        return await self.ok("POST", "/v1/entries", {"entries": entries})

    async def scores(self, suffix, route="entries?limit=1000"):
        page = await self.ok("GET", f"/v1/boards/@{suffix}/{route}")
        return {row["member"]: row["score"] for row in page.get("entries", page.get("scores"))}

    async def stored(self, window="all"):
        """The pairs in Redis."""
        key = Keys().board(self.name, window)
        return {family_index.row_in(each)[0] for each in await self.api.redis.zrange(key, 0, -1)}

    async def pages(self, path, limit):
        names, cursor = [], ""
        while True:
            page = await self.ok("GET", f"{path}&limit={limit}{cursor}")
            names += [row["board"].removeprefix(self.prefix) for row in page["boards"]]
            if page["next"] is None:
                return names
            cursor = f"&cursor={page['next']}"


@pytest_asyncio.fixture(loop_scope="module")
async def family(api):
    family = Family(api, f"f{len(api.queue.state.catalog)}.")
    definition = {"rule": "best", "windows": [{"name": "all"}, {"name": "week"}]}
    await family.ok("PUT", "/v1/boards/@*", definition)
    return family


async def test_submit_token_writes_to_a_board_that_nobody_created(family):
    assert await family.scores("new") == {}
    entry = {"member": "ann", "score": 5}
    written = await family.ok("POST", "/v1/boards/@new/entries?rank=true", entry, who="web")
    assert (written["entries"][0]["member"], written["entries"][0]["rank"]) == ("ann", 1)
    board = await family.ok("GET", "/v1/boards/@new")
    assert (board["family"], board["definition"]["windows"][1]["certify"]) == (family.name, False)


@pytest.mark.parametrize(
    ("field", "options"),
    [
        ("rule", {"rule": "mean"}),
        ("results", {"results": "keep", "windows": [{"name": "week"}]}),
        ("bands", {"bands": [{"name": "gold", "top": 1}]}),
        ("groups", {"groups": [{"name": "country"}]}),
        ("review", {"review": "manual"}),
        ("windows[0].name", {"windows": [{"name": "last:7d"}]}),
        ("windows[0].keep_finals", {"windows": [{"name": "day", "keep_finals": "9d"}]}),
        ("windows[0].keep_yesterday", {"windows": [{"name": "all", "keep_yesterday": True}]}),
    ],
)
async def test_options_of_ordinary_boards_are_rejected(family, field, options):
    for path in ("/v1/boards/other.*", "/v1/boards/@*"):
        answer = await family.call("PUT", path, {"rule": "best"} | options)
        assert (answer.code, answer.body["detail"].partition(":")[0]) == ("malformed", field)
        assert "ordinary board" in answer.body["hint"]


@pytest.mark.parametrize(
    ("method", "path", "body"),
    [
        ("GET", "@*/entries", None),
        ("GET", "@*/entries/ann", None),
        ("POST", "@*/entries", {"member": "ann\0a", "score": 1}),
        ("POST", "@a/entries", {"member": "ann\0b", "score": 1}),
        ("POST", "@a/entries", {"member": "..", "score": 1}),
        ("POST", "@a/entries", {"member": "", "score": 1}),
        ("PUT", "@*/entries/ann?window=all", {"score": 1, "reason": "test"}),
        ("PATCH", "@a", {"public": True}),
        ("POST", "@a/reset", {"rule": "sum"}),
        ("GET", "@a/cells", None),
        ("GET", "@a/boards", None),
        ("GET", "@a/windows/week/final", None),
        ("PUT", "@a*b", {"rule": "best"}),
        ("PUT", "*", {"rule": "best"}),
    ],
)
async def test_request_for_the_wrong_level_is_rejected(family, method, path, body):
    assert (await family.call(method, f"/v1/boards/{path}", body)).code == "malformed"
    assert await family.stored() == set()


@pytest.mark.parametrize("suffix", ["Canyon", "café", "x" * 64])
async def test_invalid_name_in_a_family_is_rejected_with_the_rule(family, suffix):
    entry = {"board": family.prefix + suffix, "member": "ann", "score": 1}
    read = await family.call("GET", f"/v1/boards/@{quote(suffix)}/entries")
    write = await family.call("POST", "/v1/entries", {"entries": [entry]})
    for answer in (read, write):
        assert answer.code == "malformed"
        assert "64 characters from a-z" in answer.body["hint"]


async def test_families_must_not_overlap(family):
    for name in ("@ice.*", f"{family.prefix[:-1]}*"):
        answer = await family.call("PUT", f"/v1/boards/{name}", {"rule": "best"})
        assert answer.code == "board_conflict"


async def test_own_definition_keeps_a_name_until_the_board_is_deleted(family):
    await family.play(used={"ann": 1})
    assert (await family.call("POST", "/v1/boards/@used", {"rule": "sum"})).code == "board_conflict"
    await family.ok("POST", "/v1/boards/@own", {"rule": "sum"})
    await family.ok("POST", "/v1/boards/@own/entries", {"member": "ann", "add": 2})
    assert await family.pages("/v1/ranks/ann?prefix=@", 1) == ["own", "used"]
    await family.ok("DELETE", "/v1/boards/@own")
    late = await family.call("POST", "/v1/boards/@own/entries", {"member": "ann", "add": 2})
    assert late.code == "board_retired"
    await family.ok("DELETE", "/v1/boards/@own/generations")
    await family.play(own={"bob": 3})
    assert await family.scores("own") == {"bob": 3}


async def test_reset_empties_one_board_and_an_import_undoes_it(family, monkeypatch):
    monkeypatch.setattr(family_index, "PAGE_ELEMENTS", 2)
    scores = {f"m{number}": number for number in range(7)}
    await family.play(a=scores, ab={"ann": 1})
    cursor = (await family.ok("GET", "/v1/boards/@a/entries?limit=2"))["next"]
    preview = await family.ok("POST", "/v1/boards/@a/reset?preview=true")
    assert [each["members_min"] for each in preview["losses"]["items"]] == [7, 7]
    assert await family.scores("a") == scores
    reset = await family.ok("POST", f"/v1/boards/@a/reset?if_losses={preview['losses']['tag']}")
    assert (reset["generation"], reset["created"]) == (1, False)
    assert (await family.ok("GET", "/v1/boards/@a/entries?limit=2"))["total"] == 0  # not cached
    assert await family.stored() == {b"ann\0ab"}
    assert (await family.call("GET", f"/v1/boards/@a/entries?cursor={cursor}")).code == "malformed"
    assert await family.scores("*", "scores") == {"ann": 1}

    saved = await family.scores("a", "scores?generation=0")
    rows = [{"member": member, "score": score} for member, score in saved.items()]
    await family.ok("POST", "/v1/boards/@a/import/scores", {"entries": rows})
    assert await family.scores("a") == scores


async def test_retired_board_rejects_entries_until_it_is_reset(family):
    await family.play(a={"ann": 1})
    await family.ok("DELETE", "/v1/boards/@a")
    entries = [{"board": family.prefix + each, "member": "bob", "score": 2} for each in "ab"]
    assert (await family.call("POST", "/v1/entries", {"entries": entries})).code == "board_retired"
    assert (await family.call("GET", "/v1/boards/@a/entries")).code == "unknown_board"
    assert await family.stored() == set()
    rows = [*entries, {"member": "cy", "score": 3}]
    imported = await family.ok("POST", "/v1/boards/@*/import/scores", {"entries": rows})
    assert (imported["imported"], [each["index"] for each in imported["refused"]]) == (1, [0, 2])

    await family.ok("POST", "/v1/boards/@*/reset")
    assert (await family.ok("GET", "/v1/boards/@a?retired=true"))["retired"]
    await family.ok("POST", "/v1/boards/@a/reset")
    await family.play(a={"dee": 4})
    assert (await family.scores("a"), await family.scores("b")) == ({"dee": 4}, {})


async def test_number_of_individually_reset_boards_is_limited(family, monkeypatch):
    await family.ok("POST", "/v1/boards/@a/reset")
    count = family.api.queue.state.catalog.version_count
    monkeypatch.setattr(definition_changes, "SUBBOARD_VERSIONS_MAX", count)
    assert (await family.call("DELETE", "/v1/boards/@b")).code == "too_large"
    await family.ok("DELETE", "/v1/boards/@a")  # it already counts


@pytest.mark.parametrize("limit", [1, 2, 100])
async def test_pages_list_each_board_once_in_name_order(family, limit):
    suffixes = ["a", "a-1", "a.b", "a0", "aa", "b"]
    await family.ok("POST", "/v1/boards/@a/reset")
    await family.play(**{suffix: {"ann": 1} for suffix in suffixes}, c={"ann2": 1})
    assert await family.pages("/v1/boards/@*/boards?window=week", limit) == [*suffixes, "c"]
    assert await family.pages("/v1/boards/@*/boards?prefix=@a", limit) == suffixes[:-1]
    assert await family.pages("/v1/ranks/ann?prefix=@", limit) == suffixes
    assert await family.pages("/v1/ranks/ann?prefix=@a.", limit) == ["a.b"]
    assert (await family.call("GET", "/v1/ranks/ann?prefix=@a&window=day")).code == "unknown_window"


async def test_removal_from_a_family_reaches_every_board(family):
    suffixes = [f"t{number:02}" for number in range(30)]
    await family.play(**{suffix: {"eve": 9, "ann": 1} for suffix in suffixes})
    preview = await family.ok("DELETE", "/v1/boards/@*/entries/eve?preview=true")
    assert preview["boards"] == [family.prefix + suffix for suffix in suffixes]
    assert await family.scores("t29") == {"eve": 9, "ann": 1}
    await family.ok("DELETE", "/v1/boards/@*/entries/eve")
    for window in ("all", "week"):
        assert await family.pages(f"/v1/ranks/eve?prefix=@&window={window}", 100) == []
    assert await family.scores("t29") == {"ann": 1}


async def test_erasure_deletes_every_record_and_blocks_new_ones(family):
    await family.play(a={"gone": 2, "gone2": 1}, b={"gone": 3})
    await family.ok("POST", "/v1/boards/@b/reset")
    dry_run = await family.ok("DELETE", "/v1/members/gone?dry_run=true")
    assert dry_run["cells"] == {family.name: 4}
    await family.ok("DELETE", "/v1/members/gone")
    assert await family.stored() == {b"gone2\0a"}
    await eventually(lambda: family.api.async_store.read(lambda it: not it.locate([b"gone"])))
    entry = {"member": "gone", "score": 1}
    assert (await family.call("POST", "/v1/boards/@c/entries", entry)).code == "member_erased"


async def test_token_pattern_must_cover_a_whole_family(api):
    family = Family(api, "t.")
    for who in ("some", "short"):
        assert (await family.call("PUT", "/v1/boards/@*", {"rule": "best"}, who)).status == 403
    await family.ok("PUT", "/v1/boards/@*", {"rule": "best"}, "whole")
    await family.play(a1={"ann": 1}, b={"ann": 2}, **{f"{each}1": {"ann": 1} for each in "0cd"})
    assert (await family.call("GET", "/v1/boards/@b/entries", who="some")).status == 403
    assert (await family.call("GET", "/v1/boards/@*/scores", who="short")).status == 403
    for who, board in (("some", "t.a1"), ("short", "t.b")):  # nor may the cursor name another
        page = await family.ok("GET", "/v1/ranks/ann?limit=1", who=who)
        assert ([row["board"] for row in page["boards"]], page["next"]) == ([board], None)


async def test_rate_limit_applies_to_each_board_and_names_the_member(family):
    await family.ok("PATCH", "/v1/boards/@*", {"rate": {"per_member": 1, "per_s": 3600}})
    member = "m" * 256
    await family.play(a={member: 1}, b={member: 1})
    answer = await family.call("POST", "/v1/boards/@a/entries", {"member": member, "score": 2})
    assert answer.code == "rate_limited"
