"""Names and numbers in the manual match the code, and generated references are current."""

from __future__ import annotations

import importlib
import re
import tomllib
from collections.abc import Callable, Iterator
from dataclasses import fields, is_dataclass
from operator import attrgetter
from pathlib import Path
from typing import get_args, get_type_hints

import msgspec
import pytest
import tallyring

from agent.api.http.problem import problem_of
from agent.boards.definition import Definition, Rule, ScoreRange, Ties
from agent.boards.score_encoding import TICKS_MS, WEIGHTS_SUFFIX, encoding_of
from agent.boards.windows import spec
from agent.boards.windows.series import Window
from agent.boards.windows.spec import WindowSpec, buckets_of, is_sliding, series_of
from agent.boards.windows.spec import check as check_window
from agent.config import Config, parse
from agent.errors import Indefinite, OutOfRange, Unavailable
from agent.gossip.incidents import AlarmName
from agent.ranks import keys
from agent.ranks.client import ACL_RULES
from agent.ranks.saved_copy import saved_keys
from agent.service.tokens import Scope, Token
from bench.__main__ import GROUPS
from tests.unit import references
from tests.unit.documents import ROOT, fences, page, pages, prose, rows, sections, ticked

Problems = Iterator[str]


def _same(what: str, shown: set[str], real: set[str]) -> Problems:
    for name in sorted(real - shown):
        yield f"{what}: {name} is not on the page"
    for name in sorted(shown - real):
        yield f"{what}: {name} is on the page and not in the code"


def _first_column(text: str) -> Iterator[tuple[str, list[str]]]:
    """Each name in the first column of a table, with its row."""
    for row in rows(text):
        for name in ticked(row[0]):
            yield name, row


def example_config(text: str) -> Problems:
    for fence in fences(text):
        if fence.info == "toml":
            config = parse(tomllib.loads(fence.body), Path("/"), {})
            if (config.name, config.listen[1]) != ("eu-1", 7401):
                yield "the example is another one"
            if config.redis.url != "redis://127.0.0.1:6379/0":
                yield "the example's Redis is another one"
            return
    yield "there is no example"


def numbers(text: str) -> Problems:
    """Rows `dotted.name.OF_A_CONSTANT | value` say the value that the code has."""
    for name, row in _first_column(text):
        module, _, constant = name.rpartition(".")
        if module.startswith(("agent.", "cluster.")) and constant.isupper():
            real = getattr(importlib.import_module(module), constant, None)
            if f"{real:,}" != row[1]:
                yield f"{name} is {real:,}, not {row[1]}"


def alarms(text: str) -> Problems:
    table = sections(text, 2)["Alarms"]
    yield from _same("alarm", {name for name, _ in _first_column(table)}, set(get_args(AlarmName)))


def board_names(text: str) -> Problems:
    """The tables of rules and ties."""
    parts = sections(text, 2)
    tables = parts["Rules"] + parts["Ties"].partition("###")[0]
    shown = {name for name, _ in _first_column(tables)}
    yield from _same("rule or ties", shown, {*get_args(Rule), *get_args(Ties)})


def tie_budget(text: str) -> Problems:
    """The greatest score beside each tick, by window: one more takes the next tick, or none."""
    checked = 0
    for name, row in _first_column(sections(text, 2)["Tie resolution"]):
        sizes = [cell.replace(",", "") for cell in row[1:]]
        if not all(map(str.isdecimal, sizes)):
            continue
        checked += 1
        for tick_ms, size in zip(TICKS_MS, map(int, sizes), strict=True):
            if (_tick_ms(name, size), _tick_ms(name, size + 1) == tick_ms) != (tick_ms, False):
                yield f"{name}: {size} is not the greatest score of a tick of {tick_ms} ms"
    if checked < 8:
        yield "windows are missing"


def _tick_ms(name: str, size: int) -> int | None:
    spec = check_window(WindowSpec(name), "window")
    definition = Definition(rule="best", windows=(spec,), score=ScoreRange(0, size))
    window = Window(name, name, 0, 0)
    span_ms = series_of(spec).span_ms if not is_sliding(name) else _sliding_span_ms(spec)
    try:
        return encoding_of(definition, window, span_ms).tick_ms
    except OutOfRange:
        return None


def _sliding_span_ms(spec: WindowSpec) -> int:
    bucket, count = buckets_of(spec)
    return (count + 1) * series_of(bucket).span_ms


def window_kinds(text: str) -> Problems:
    """The first table on windows has each kind."""
    table = sections(text, 2)["Windows"].partition("`grace`")[0]
    shown = {name.partition(":")[0] for name, _ in _first_column(table)}
    yield from _same("window", shown, {"all", "last", *spec._KEEP_MS})


def fixed_options(text: str) -> Problems:
    """The first table names exactly the options that a running board cannot change."""
    start = "2027-03-06T00:00:00Z"
    windows = WindowSpec("week"), WindowSpec("season:cup", start=start, every="7d")
    definition = Definition(rule="sum")
    fixed = {*definition.shaping, *definition.named_shaping, "members", "size"}
    for window in windows:
        fixed |= series_of(check_window(window, "window")).fixed_options().keys()
    table = sections(text, 2)["Fixed for a board"]
    yield from _same("option", {name for name, _ in _first_column(table)}, fixed)


def redis_names(text: str) -> Problems:
    parts = sections(text, 2)
    claim = keys.Claim("r", "g", "a", 1)
    watermark = keys.Watermark(
        claim, 1, 1, {}, {}, 1, has_profiles=True, is_stale=True, is_rebuilding=True
    )
    names, greedy = keys.Keys(), keys.Keys()
    greedy.has_greedy_tags = True
    for heading, real in (
        (
            "Keys",
            {
                names.board("BOARD", "WINDOW"),
                names.meta("BOARD", "WINDOW"),
                names.board("BOARD", "WINDOW@MS"),
                names.board("BOARD", "all") + WEIGHTS_SUFFIX,
                names.board("BOARD", "WINDOW") + keys.DETAILS_SUFFIX,
                names.filling("BOARD", "WINDOW", "NONCE"),
                names.counter(b"NAME").decode(),
                greedy.counter(b"}").decode().replace(b"}".hex(), "HEX"),
                names.watermark,
                names.progress,
                names.window_index("BOARD").decode(),
                names.identity_marker("NAME"),
                names.sibling_report("NAME"),
                *saved_keys(0),
                names.samples("BOARD", "WINDOW", "DIGEST"),
            },
        ),
        ("Decoding", {*keys.META_FIELDS, keys.AS_OF}),
        ("The watermark", set(watermark.fields())),
    ):
        yield from _same(heading, {name for name, _ in _first_column(parts[heading])}, real)


def result_fields(text: str) -> Problems:
    """Each result type has a row that names its fields, or types whose fields it includes."""
    types = {
        name: {field.name for field in fields(kind)}
        for module in ("answers", "finals", "leagues", "merges", "moderation")
        for name, kind in vars(getattr(tallyring, module)).items()
        if is_dataclass(kind)
    }
    shown = {name: ticked(row[2]) for name, row in _first_column(text)}
    yield from _same("type", set(shown), set(types))
    for name in shown.keys() & types.keys():
        named = {field for word in shown[name] for field in types.get(word, [word])}
        yield from _same(name, named - {"None"}, types[name])


def groups(text: str) -> Problems:
    table = sections(text, 2)["Benchmarks"]
    yield from _same("group", {name for name, _ in _first_column(table)}, set(GROUPS))


def places(text: str) -> Problems:
    """Whether each file exists, and one of those in its paragraph has the names beside them."""
    for item in prose(text).split("\n\n"):
        names = ticked(item)
        paths = [name for name in names if name.endswith((".py", ".md"))]
        yield from (f"{path} does not exist" for path in paths if not (ROOT / path).is_file())
        source = "".join((ROOT / path).read_text() for path in paths if (ROOT / path).is_file())
        for name in names:
            if paths and re.fullmatch(r"[\w.]+", name) and name not in paths:
                missing = [part for part in name.split(".") if part not in source]
                yield from (f"{part} is not in {' or '.join(paths)}" for part in missing)


def traced_functions(text: str) -> Problems:
    """Each step of the two request traces names a function that its file defines."""
    for heading in ("Follow one write", "Follow one rank read"):
        _header, *steps = rows(sections(text, 2)[heading])
        for step in steps:
            path, name = ticked(step[1] + step[2])
            module = importlib.import_module(path.removesuffix(".py").replace("/", "."))
            try:
                function = attrgetter(name)(module)
            except AttributeError:
                yield f"{path} has no {name}"
                continue
            # An action wraps its function.
            if getattr(function, "function", function).__module__ != module.__name__:
                yield f"{path} only imports {name}"


def tokens(text: str) -> Problems:
    (example,) = (fence.body for fence in fences(text) if fence.info == "toml")
    msgspec.convert(tomllib.loads(example)["token"], tuple[Token, ...])
    yield from _same("scope", {name for name, _ in _first_column(text)}, set(get_args(Scope)))


SETTINGS = {
    f"{section}.{field.name}": field.default
    for section, kind in get_type_hints(Config).items()
    for field in fields(kind)
}


def variables(text: str) -> Problems:
    known = {name.replace(".", "_").upper() for name in SETTINGS}
    known |= {"SECTION_FIELD", "URL", "TOKEN", "CA_FILE", "COMPLETE"}
    yield from set(re.findall(r"TALLYRING_([A-Z_]+)", text)) - known


def defaults(text: str) -> Problems:
    """Check defaults quoted in prose, such as `gossip.poke_s` (50 ms)."""
    for name, number, unit in re.findall(r"`(\w+\.\w+)`\s\((\d+)\s(ms|s)\b", text):
        if float(number) / (1000 if unit == "ms" else 1) != SETTINGS[name]:
            yield f"{name}: the default is {SETTINGS[name]}"


# Page, check, a value on the page, and a mistake that the check must detect.
CHECKS = [
    ("docs/reference/configuration.md", example_config, "127.0.0.1:7401", "[::1]:1"),
    ("docs/reference/configuration.md", variables, "GOSSIP_POKE_S", "GOSSIP_POKE"),
    ("docs/reference/redis.md", redis_names, "`tick_ms`", "`tick`"),
    ("docs/reference/python-results.md", result_fields, "`top_percent`; ", ""),
    ("docs/internals/architecture.md", numbers, "100,000", "10,000"),
    ("docs/internals/architecture.md", traced_functions, "`Ranks.member`", "`Ranks.rank`"),
    ("docs/internals/architecture.md", traced_functions, "ranks/views.py", "ranks/reads.py"),
    ("docs/internals/protocol.md", defaults, "(50", "(60"),
    ("docs/operations/security.md", tokens, "`admin`", "`root`"),
    ("docs/operations/monitoring.md", alarms, "`tail_lost`", "`tail`"),
    ("docs/guides/boards.md", window_kinds, "`season:NAME`", "`year`"),
    ("docs/reference/boards.md", tie_budget, "4,095", "4,094"),
    ("docs/guides/boards.md", board_names, "`latest`", "`newest`"),
    ("docs/decide-before-launch.md", fixed_options, "`reset_hour`", "`grace`"),
    ("bench/README.md", groups, "`footprint`", "`fingerprint`"),
    ("CONTRIBUTING.md", places, "`SetBan`", "`MakeBan`"),
]


@pytest.mark.parametrize(("name", "check", "right", "mistake"), CHECKS)
def test_page_matches_the_code(
    name: str, check: Callable[[str], Problems], right: str, mistake: str
) -> None:
    assert list(check(page(name))) == []
    assert list(check(page(name).replace(right, mistake))) != []


def test_variables_and_defaults_match_on_every_page() -> None:
    for path in pages():
        assert [*variables(path.read_text()), *defaults(path.read_text())] == [], path


@pytest.mark.parametrize("name", references.PAGES)
def test_generated_reference_is_current(name: str) -> None:
    assert page(name).splitlines() == references.render(name).splitlines(), "run: make docs"


def test_the_documented_acl_is_the_tested_one() -> None:
    assert f">PASSWORD {ACL_RULES}\n" in page("docs/operations/redis.md")


def test_operations_pages_need_no_checkout() -> None:
    paths = ROOT.glob("docs/operations/*.md")
    assert [path.name for path in paths if ".venv" in path.read_text()] == []


def test_an_undescribed_setting_stops_generation() -> None:
    with pytest.raises(ValueError, match="new_setting"):
        references.descriptions("auth", ["tokens_file", "new_setting"])


def test_definite_is_as_documented() -> None:
    assert problem_of(Unavailable("busy", "")).definite
    assert not problem_of(Indefinite("")).definite
    assert not problem_of(ValueError()).definite


def test_commands_avoid_options_that_macos_lacks():
    gnu_only = re.compile(r"\b(sed -i |date (-u )?-d|stat -c|grep -P|base64 -w)")
    assert [path.name for path in pages() if gnu_only.search(path.read_text())] == []
