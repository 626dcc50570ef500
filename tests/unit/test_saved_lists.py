"""Saved API pages are rejected if their list continues, and actors need no column."""

import json

import pytest

from cluster.commands.common.terminal import CommandError
from cluster.commands.moderation.remove_likes import _read_actors
from cluster.commands.testing_and_repair.demo_run import _workload


@pytest.fixture
def actors(tmp_path, capsys):
    def read(text, column=None, **options):
        (file := tmp_path / "in").write_text(text)
        return _read_actors(str(file), column, **options), capsys.readouterr().err

    return read


def check_pages(actors, text, cause, **options):
    """Return the names. With a `cause`, only --incomplete may accept the text."""
    if cause:
        with pytest.raises(CommandError, match=f"{cause}.*--incomplete"):
            actors(text, **options)
    return actors(text, incomplete=bool(cause), **options)[0]


def page(**fields):
    return json.dumps({"items": [{"actor": "ann", "next": "a row's field"}], **fields})


@pytest.mark.parametrize(
    ("fields", "cause"),
    [
        ({"next": "c2"}, "next"),
        ({"nextPageToken": "c2"}, "nextPageToken"),
        ({"has_more": True}, "has_more"),
        ({"meta": {"next_page": 2}}, "meta.next_page"),
        ({"_links": {"next": {"href": "/2"}}}, "_links.next.href"),
        ({"next": None}, None),
        ({"next_cursor": ""}, None),
        ({"next_cursor": "c2", "has_more": False}, None),
        ({"next_reset": "Monday"}, None),
    ],
)
def test_error_names_the_cursor(actors, fields, cause):
    assert check_pages(actors, page(**fields), cause and repr(cause)) == {"ann"}


def test_only_its_own_last_page_completes_a_list(actors):
    ours = {"as_of": {"eu": None}, "max_lag_ms": None, "member": "spam"}
    first, last = page(**ours, next="c2"), page(**ours, next=None)
    for text in (first + last, last + first, page(nextPageToken="c2") + page()):
        assert not actors(text)[1]
    for text in (first + first, f"[{first}]", first + last.replace("spam", "song")):
        assert check_pages(actors, text, "'next'", json_key="items") == {"ann"}


def likes(*counts, **fields):
    return json.dumps({**fields, "items": [{"actor": f"a{n}", "likes": n} for n in counts]})


@pytest.mark.parametrize(
    ("text", "gap"),
    [
        (likes(5, 6, offset=0, limit=2, total=130), "2 of a total of 130"),
        (likes(5, 6, totalCount="3"), "2 of a total of 3"),
        (likes(5, 6, meta={"pagination": {"total": 3}}), "2 of a total of 3"),
        ('{"data": %s}' % likes(5, 6, total=3), "2 of a total of 3"),  # noqa: UP031
        (likes(5, total=3) + likes(6, total=3), "2 of a total of 3"),
        (likes(5, 6, total=2), None),
        (likes(5, 6, total=3) + likes(7, total=3), None),
        (likes(5, 6, total=11), "2 of a total of 11"),  # although it is the sum of a column
        (likes(5, 6, total=130, has_more=False), None),
        (likes(5, 6, total=130, next="c2") + likes(7, total=130, next=None), None),
        (likes(5, 6, total_likes=130, prizes={"total": 130}), None),
        ('{"total": 2, "values": [["actor"], [], ["ann"]]}', "1 of a total of 2"),
        (likes(10**400, total=None), None),
    ],
)
def test_total_above_the_rows_announces_more_pages(actors, text, gap):
    assert len(check_pages(actors, text, gap)) == text.count("actor")


def test_demo_rejects_a_partial_list(tmp_path):
    row = {"region": "eu", "board": "xp", "member": "ann", "add": 1}
    (file := tmp_path / "in").write_text(page(items=[row], next="c2"))
    with pytest.raises(CommandError, match="'next'"):
        _workload(False, None, file, None)
    assert _workload(False, None, file, None, incomplete=True).rows_total == 1


@pytest.mark.parametrize("header", [None, "actor"])
@pytest.mark.parametrize(
    "text",
    [
        '["Ann Lee", "[1] Bo", "7"]',
        '[\n 7,\n "Ann Lee"]\n["[1] Bo"]',
        '{"actors": [], "next": "c2"} {"actors": ["Ann Lee", "[1] Bo", "7"], "erased": ["cy"]}',
        "Ann Lee\n[1] Bo\n7",
        "[1] Bo\r\n\r\nAnn Lee\r\n7\r\n",
        "actor\n7\nAnn Lee\n[1] Bo\n",
    ],
)
def test_plain_lists_of_actors(actors, text, header):
    assert actors(text, header=header) == ({"Ann Lee", "[1] Bo", "7"}, "")


@pytest.mark.parametrize(
    ("text", "options", "names"),
    [
        ('"bot1"\n"Lee, Ann"\n', {}, {"bot1", "Lee, Ann"}),
        (" bot1\n Ann Lee \n\n", {}, {"bot1", "Ann Lee"}),
        ('["X"]bot1\nbot2\n', {}, {'["X"]bot1', "bot2"}),
        ('"bot1"\n', {"quotes": "literal"}, {'"bot1"'}),
        (" bot1\n", {"spaces": "keep"}, {" bot1"}),
    ],
)
def test_lines_of_jq_and_psql(actors, text, options, names):
    assert actors(text, header="actor", **options) == (names, "")


@pytest.mark.parametrize("name", ["Actor", "bad actor"])
def test_name_that_may_be_the_header_needs_an_option(actors, name):
    text = f"bo\n{name}\nAnn Lee\n"
    with pytest.raises(CommandError, match=r"--actor-column actor .*--header actor"):
        actors(text)
    assert actors(text, header="actor") == ({"bo", name, "Ann Lee"}, "")


@pytest.mark.parametrize(
    ("text", "column", "cause"),
    [
        ("user,likes\nann,5\n", "actor", "--actor-column"),
        ("bo\nLee, Ann\n", "actor", "--header"),
        ('"Ann Lee"', "actor", "--quotes"),
        ('{"rows": [{"user": "ann"}]}', "actor", "--actor-column$"),
        ("item\nann\n", "user", "no column 'user'"),
        ('["ann", "bo"', "actor", "invalid JSON"),
        ('["ann", null]', "actor", "missing value"),
        ('["ann", 1.5]', "actor", "not text"),
        ('{"trusted": ["ann"]}', "actor", "--json-key trusted"),
    ],
)
def test_doubtful_lists_are_rejected(actors, text, column, cause):
    with pytest.raises(CommandError, match=cause):
        actors(text, None if column == "actor" else column)
