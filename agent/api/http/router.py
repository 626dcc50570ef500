"""Router: finds the route of a path in a tree of path segments.

aiohttp's router costs a third of a minimal request, and decodes a path before splitting it. This
one splits the raw path first and decodes each variable separately, so a member name may contain a
slash (%2F) or a percent sign, or be `..`.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Generic, TypeVar
from urllib.parse import unquote

from agent.errors import Malformed, MethodNotAllowed, NotFound

Target = TypeVar("Target")


@dataclass(slots=True)
class _Node(Generic[Target]):
    """A segment of known paths: the segments that may follow, and the targets by method."""

    literals: dict[str, _Node[Target]] = field(default_factory=dict)
    variable: _Node[Target] | None = None
    name: str = ""
    targets: dict[str, Target] = field(default_factory=dict)


class Router(Generic[Target]):
    """Finds targets by method and path. A path's variable parts are written `{name}`."""

    def __init__(self, targets: Iterable[tuple[str, str, Target]]) -> None:
        self._root: _Node[Target] = _Node()
        for method, path, target in targets:
            node = self._root
            for part in path.split("/")[1:]:
                if not part.startswith("{"):
                    node = node.literals.setdefault(part, _Node())
                    continue
                if node.variable is None:
                    node.variable = _Node(name=part.strip("{}"))
                assert node.variable.name == part.strip("{}"), "one name for one place"
                node = node.variable
            node.targets[method] = target
            if method == "GET":
                node.targets["HEAD"] = target

    def find(self, method: str, raw_path: str) -> tuple[Target, dict[str, str]]:
        """Return the target and decoded path variables, or raise NotFound or MethodNotAllowed."""
        node = self._root
        values: dict[str, str] = {}
        for part in raw_path.split("/")[1:]:
            if part in node.literals:
                node = node.literals[part]
            elif part and node.variable:
                node = node.variable
                values[node.name] = _decoded(part, node.name) if "%" in part else part
            else:
                node = _Node()
                break
        if not node.targets:
            raise NotFound(
                "unknown_route",
                f"unknown route {raw_path[:200]!r}",
                hint="GET /openapi.json lists all routes",
            )
        target = node.targets.get(method)
        if target is None:
            allow = ", ".join(sorted(node.targets))
            raise MethodNotAllowed(f"method {method[:20]} is not allowed for this path", allow)
        return target, values


def _decoded(part: str, name: str) -> str:
    try:
        return unquote(part, errors="strict")
    except UnicodeDecodeError:
        raise Malformed(f"{name}: {part[:80]!r} in the path is not percent-encoded UTF-8") from None
