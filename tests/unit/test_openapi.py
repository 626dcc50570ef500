"""The OpenAPI document describes every route as it is declared."""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from typing import Any

import msgspec
import pytest

from agent.api.http.openapi import codes_of, encoded
from agent.api.http.problem import CODES, problem_of
from agent.api.routes import ROUTES
from agent.errors import Refused, Unavailable
from tests.integration.fixtures.json_schema import faults
from tests.unit import references
from tests.unit.documents import page

DOCUMENT: dict[str, Any] = msgspec.json.decode(encoded(ROUTES))


def objects(node: Any) -> Iterator[dict[str, Any]]:
    if isinstance(node, dict):
        yield node
        node = list(node.values())
    if isinstance(node, list):
        for value in node:
            yield from objects(value)


def operation(method: str, path: str) -> dict[str, Any]:
    found: dict[str, Any] = DOCUMENT["paths"][path][method]
    return found


def test_every_route_is_described_once() -> None:
    listed = {
        (method.upper(), path)
        for path, operations in DOCUMENT["paths"].items()
        for method in operations
    }
    assert listed == {(route.method, route.path) for route in ROUTES}
    assert len(listed) == len(ROUTES)
    ids = [o["operationId"] for its in DOCUMENT["paths"].values() for o in its.values()]
    assert len(ids) == len(set(ids))


def test_every_reference_resolves() -> None:
    found = {each["$ref"] for each in objects(DOCUMENT) if "$ref" in each}
    assert found
    known = {f"#/components/schemas/{name}" for name in DOCUMENT["components"]["schemas"]}
    assert found <= known


def test_the_committed_document_is_current() -> None:
    assert page(references.OPENAPI).splitlines() == references.openapi().splitlines(), "make docs"
    assert json.loads(page(references.OPENAPI)) == DOCUMENT


def test_numbers_have_64_bits() -> None:
    schemas = list(objects(DOCUMENT))
    conditions = {id(each["if"]) for each in schemas if "if" in each}
    formats = {
        (each["type"], each.get("format"))
        for each in schemas
        if each.get("type") in ("integer", "number") and id(each) not in conditions
    }
    assert formats == {("integer", "int64"), ("number", "double")}


def test_no_schema_makes_generators_invent_a_class() -> None:
    named = list(DOCUMENT["components"]["schemas"].values())
    for each in objects(DOCUMENT):
        assert "oneOf" not in each
        assert "anyOf" not in each or each["anyOf"][1:] == [{"type": "null"}]
        assert "properties" not in each or each in named


def test_enums_in_requests_have_names() -> None:
    for schema in DOCUMENT["components"]["schemas"].values():
        if schema.get("additionalProperties") is False:  # only requests reject unknown fields
            assert not [each for each in objects(schema) if "enum" in each], schema["title"]


def test_lists_of_nullable_numbers_are_conditional() -> None:
    items = DOCUMENT["components"]["schemas"]["HistoryAnswer"]["properties"]["lag_ms"]["items"]
    assert "if" in items
    assert [bool(faults(items, each, DOCUMENT)) for each in (1, None, "1")] == [False, False, True]


def test_only_peer_and_shard_routes_are_internal() -> None:
    declared = {tag["name"] for tag in DOCUMENT["tags"]}
    for path, operations in DOCUMENT["paths"].items():
        for described in operations.values():
            (tag,) = described["tags"]
            assert tag in declared
            assert (tag == "internal") is path.startswith(("/v1/peer", "/v1/shard/"))


def test_a_patch_may_have_a_fractional_score_range() -> None:
    schema = {"$ref": "#/components/schemas/DefinitionPatch"}
    assert not faults(schema, {"score": {"max": 9.5}}, DOCUMENT)
    assert faults(schema, {"rate": {"per_s": 9.5}}, DOCUMENT)


def test_every_path_part_is_a_required_parameter() -> None:
    for path, operations in DOCUMENT["paths"].items():
        for described in operations.values():
            parts = [p["name"] for p in described["parameters"] if p["in"] == "path"]
            assert parts == re.findall(r"\{(\w+)\}", path)
            assert all(p["required"] for p in described["parameters"] if p["in"] == "path")


@pytest.mark.parametrize("route", ROUTES, ids=lambda route: f"{route.method} {route.path}")
def test_every_code_of_a_route_is_known(route: Any) -> None:
    assert set(codes_of(route)) <= CODES.keys()
    assert route.summary


def test_a_code_and_its_status_agree_with_the_error_classes() -> None:
    for kind in Refused.__subclasses__():
        assert kind.status in CODES.values(), kind
    problem = problem_of(Unavailable("too_stale", "x"))
    assert (problem.status, problem.definite) == (CODES["too_stale"], True)
    problem = problem_of(ValueError("secret"))
    assert (problem.code, problem.status, problem.definite) == ("internal", 500, False)
    assert "secret" not in problem.detail


@pytest.mark.parametrize(
    ("value", "fits"),
    [
        ({"member": "m", "add": 1}, True),
        ({"member": "m", "add": 236.0}, True),
        ({"member": "m", "score": -1, "at": "2026-11-30T13:00:00Z", "data": {"a": []}}, True),
        ({"entries": [{"member": "m", "add": 1}]}, True),
        ({"member": "m", "actor": "a", "present": False, "key": "k", "at": 5}, True),
        ({"member": "m", "actor": "a", "present": "no"}, False),
        ({"member": "m", "actor": 7}, False),
        ({"member": "m", "add": "1"}, False),
        ({"member": "m", "add": {"points": 3, "goals": 0.5}}, True),
        ({"member": "m", "add": {"points": "3"}}, False),
        ({"member": "m", "add": 1, "at": "noon"}, False),
        ({"member": "m", "entries": [{"member": "m"}]}, False),
        ({"member": "m", "more": 1}, False),
        ({"add": 1}, False),
        ({"entries": []}, False),
        ({"entries": [{"member": "m"}] * 10_001}, False),
    ],
)
def test_entry_schema_matches_the_accepted_bodies(value: Any, fits: bool) -> None:
    content = operation("post", "/v1/boards/{board}/entries")["requestBody"]["content"]
    assert (not faults(content["application/json"]["schema"], value, DOCUMENT)) is fits


@pytest.mark.parametrize(
    ("status", "codes"),
    [
        ("404", {"board_retired", "unknown_board", "unknown_window"}),
        ("409", {"key_conflict", "fork", "leaving"}),
        ("410", {"key_expired", "member_erased"}),
        ("422", {"grow_only", "out_of_range", "window_closed"}),
        ("429", {"rate_limited"}),
    ],
)
def test_error_codes_of_entries_are_documented(status: str, codes: set[str]) -> None:
    described = operation("post", "/v1/boards/{board}/entries")["responses"][status]
    listed = described["description"].partition(": ")[2].split(", ")
    assert set(listed) == codes


def test_entry_response_schema_allows_optional_fields() -> None:
    schema = {"$ref": "#/components/schemas/EntryAnswer"}
    plain = {"member": "m", "score": {"day:2026-11-30": 1}}
    more = {"late": ["hour:2026-11-30T12"], "duplicate": True, "rounded": {"all": "1.2K"}}
    for value in (plain, plain | more | {"counted_at": "2026-11-30T13:00:00.000Z", "rank": 1}):
        assert not faults(schema, value, DOCUMENT)
    for wrong in ({"late": "hour"}, {"duplicate": 1}, {"rounded": "1.2K"}):
        assert faults(schema, plain | wrong, DOCUMENT)
