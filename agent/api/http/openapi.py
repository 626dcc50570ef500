"""The OpenAPI 3.1 document, generated from the route table.

Schemas come from the types that decode requests and encode responses, paths and parameters from
the routes that the server uses. So the document cannot differ from the agent's behavior.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from functools import cache
from http import HTTPStatus
from typing import Any

import msgspec

from agent.api.http.bodies import JSON, MSGPACK
from agent.api.http.problem import CODES, Problem
from agent.api.http.route import Query, Route
from agent.api.http.schemas import Schema, either, of_type, reference, schemas_of
from agent.limits import AGENT_NAME_BYTES_MAX, KEY_BYTES_MAX, MEMBER_BYTES_MAX, WINDOW_BYTES_MAX

PROBLEM = "application/problem+json"
_PATH_PART = re.compile(r"\{(\w+)\}")
_PATH_PARTS = {  # description and maximum length
    "shard": ("Shard number.", 2),
    "board": ("Name of a board, or of a family such as track.*.", 64),
    "grouping": ("Name of one of the board's groupings.", 32),
    "member": ("Member name, as percent-encoded UTF-8 (%2F for a slash).", MEMBER_BYTES_MAX),
    "actor": ("Actor name, as percent-encoded UTF-8 (%2F for a slash).", MEMBER_BYTES_MAX),
    "key": ("Result key, as percent-encoded UTF-8 (%2F for a slash).", KEY_BYTES_MAX),
    "name": ("Counter name, as percent-encoded UTF-8 (%2F for a slash).", MEMBER_BYTES_MAX),
    "window": ("Window ID.", WINDOW_BYTES_MAX),
    "agent": ("Agent name.", AGENT_NAME_BYTES_MAX),
    "call": ("Name of the internal call.", 80),
    "file": ("File name of the asset.", 80),
}


def codes_of(route: Route) -> list[str]:
    """Every error code that a route can return."""
    codes = ["internal", "malformed", *route.codes]
    if route.scope is not None:
        codes += ["unauthorized", "forbidden"]
    if route.scope == "read":
        codes += ["rate_limited"]
    if route.bodies:
        codes += ["too_large", "unsupported_media"]
    if route.method != "GET" and route.scope is not None:
        codes += ["busy"]
    return sorted(set(codes))


def document(routes: Sequence[Route]) -> dict[str, Any]:
    """The OpenAPI document of these routes, ready for encoding as JSON."""
    types: list[Any] = [Problem]
    for route in routes:
        types += [*route.bodies, *([] if route.answer is None else [route.answer])]
    schemas, components = schemas_of(types)
    schema_of = dict(zip(map(repr, types), schemas, strict=True))
    paths: dict[str, dict[str, Any]] = {}
    for route in routes:
        paths.setdefault(route.path, {})[route.method.lower()] = _operation(route, schema_of)
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "Tallyring",
            "version": "1",
            "description": "Multi-region counters and leaderboards. A write is acknowledged once"
            " it is durable in the local region and is replicated asynchronously. In responses,"
            " `as_of` maps each region to the time up to which its writes are included, and"
            " `max_lag_ms` is the largest lag among them (null if unknown). Any read may name"
            " a player in the header `Tallyring-Player`, whose read limit then applies.",
        },
        "servers": [{"url": "/", "description": "Any agent of the ring."}],
        "tags": [tag._asdict() for tag in dict.fromkeys(route.tag for route in routes)],
        "paths": paths,
        "components": {
            "schemas": components,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


@cache
def encoded(routes: tuple[Route, ...]) -> msgspec.Raw:
    """The document as JSON, generated at the first request: agents start without it."""
    return msgspec.Raw(msgspec.json.encode(document(routes)))


def _operation(route: Route, schema_of: dict[str, Any]) -> dict[str, Any]:
    operation: dict[str, Any] = {
        "operationId": route.name or route.function.__name__,
        "tags": [route.tag.name],
        "summary": route.summary,
        "parameters": [
            *map(_path_part, _PATH_PART.findall(route.path)),
            *map(_query, route.query),
            *(
                {"name": name, "in": "header", "description": summary, "schema": {"type": "string"}}
                for name, summary in route.headers
            ),
        ],
        "responses": _problems(route)
        | {str(status): _answer(route, status, schema_of) for status in route.statuses},
    }
    if route.description:
        operation["description"] = route.description
    if route.scope is not None:
        operation["security"] = [{}, {"token": []}]
        operation["x-scope"] = route.scope
    if route.bodies:
        schema = _body(route, schema_of)
        operation["requestBody"] = {
            "required": route.body_required,
            "content": {JSON: {"schema": schema}, MSGPACK: {"schema": schema}},
        }
    return operation


def _body(route: Route, schema_of: dict[str, Any]) -> Schema:
    """The schema of a request body. Of two types, the second is recognized by its fields."""
    schemas: list[Schema] = [schema_of[repr(kind)] for kind in route.bodies]
    if len(schemas) == 1:
        return schemas[0]
    first, second = schemas
    condition = {"required": list(route.bodies[1].__struct_fields__)}
    names = " or ".join(kind.__name__ for kind in route.bodies)
    return {"description": f"{names}.", **either(condition, second, first)}


def _path_part(name: str) -> dict[str, Any]:
    summary, characters_max = _PATH_PARTS[name]
    return {
        "name": name,
        "in": "path",
        "required": True,
        "description": summary,
        "schema": {"type": "string", "minLength": 1, "maxLength": characters_max},
    }


def _query(query: Query) -> dict[str, Any]:
    schema = of_type(query.kind)
    if query.kind == "integer":
        schema |= {"minimum": query.least, "maximum": query.greatest}
    elif query.least:
        schema["minLength"] = query.least
    if query.default is not None:
        schema["default"] = query.default
    parameter = {"name": query.name, "in": "query", "description": query.summary, "schema": schema}
    return {**parameter, "required": True} if query.required else parameter


def _answer(route: Route, status: int, schema_of: dict[str, Any]) -> dict[str, Any]:
    phrase = HTTPStatus(status).phrase
    if status == HTTPStatus.NOT_MODIFIED:
        return {"description": phrase}
    if route.answer is None:
        return {"description": phrase, "content": {route.media: {}}}
    schema = {"schema": schema_of[repr(route.answer)]}
    content: dict[str, Any] = {JSON: schema, MSGPACK: schema}
    if route.streamed:
        content[route.streamed] = {}
    return {"description": phrase, "content": content}


def _problems(route: Route) -> dict[str, Any]:
    by_status: dict[int, list[str]] = {}
    for code in codes_of(route):
        by_status.setdefault(CODES[code], []).append(code)
    return {
        str(status): {
            "description": f"{HTTPStatus(status).phrase}: {', '.join(codes)}",
            "content": {PROBLEM: {"schema": reference("Problem")}},
        }
        for status, codes in sorted(by_status.items())
    }
