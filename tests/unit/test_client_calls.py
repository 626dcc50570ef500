"""Calls of the Python client in the manual, its docstrings and examples fit its signatures."""

import ast
import inspect
import re
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest
from tallyring import AsyncClient, Client, Entry, Profile, Tally
from tallyring.redis import AsyncReader, Reader

from tests.unit.client_reference import parameters_of
from tests.unit.documents import ROOT, fences, page, pages, prose, ticked

CONSTRUCTORS = {
    kind.__name__: kind for kind in (Client, AsyncClient, Reader, AsyncReader, Entry, Profile)
}
REFERENCE = "docs/reference/python-client.md"


def public_methods(kind: type) -> dict[str, object]:
    members = inspect.getmembers(kind, inspect.isfunction)
    return {name: method for name, method in members if not name.startswith("_")}


def variable_types(trees: list[ast.AST]) -> dict[str, type]:
    """The variables that hold a client or a reader. Fragments call their client `game`."""
    types = {"game": Client}
    for node in (node for tree in trees for node in ast.walk(tree)):
        match node:
            case (
                ast.Assign(targets=[ast.Name(name)], value=ast.Call(callee))
                | ast.withitem(optional_vars=ast.Name(name), context_expr=ast.Call(callee))
            ):
                created = ast.unparse(callee).replace("ring.client", "Client")
                if created in CONSTRUCTORS:
                    types[name] = CONSTRUCTORS[created]
    return types


def callee_of(call: ast.Call, types: dict[str, type], *, inline: bool) -> object:
    """The function of the client that a call refers to, or None. Prose omits the receiver."""
    match call.func:
        case ast.Name(name) if name in CONSTRUCTORS:
            return CONSTRUCTORS[name]
        case ast.Name(name) if inline:
            return public_methods(Client).get(name)
        case ast.Attribute(ast.Name("tally") | ast.Attribute(attr="tally"), method):
            return getattr(Tally, method)
        case ast.Attribute(ast.Name(name), method) if name in types:
            return getattr(types[name], method)
    return None


def bind(call: ast.Call, function: object) -> None:
    """Raise TypeError if the call would. `...`, `*` and `**` stand for omitted arguments."""
    parameters = parameters_of(function)
    texts = [ast.unparse(each) for each in call.args]
    positional = [text for text in texts if not text.startswith(("...", "*"))]
    named = {each.arg: None for each in call.keywords if each.arg}
    is_complete = len(positional) + len(named) == len(call.args) + len(call.keywords)
    signature = inspect.Signature(parameters)
    (signature.bind if is_complete else signature.bind_partial)(*positional, **named)


def problems(blocks: list[str], text: str) -> Iterator[str]:
    """Check the calls in Python code blocks, and those between backticks in a text."""
    code, inline = [ast.parse(block) for block in blocks], []
    for snippet in ticked(text):
        with suppress(SyntaxError):
            inline.append(ast.parse(snippet))
    types = variable_types(code)
    for tree in (*code, *inline):
        for call in (node for node in ast.walk(tree) if isinstance(node, ast.Call)):
            try:
                if function := callee_of(call, types, inline=tree in inline):
                    bind(call, function)
            except (AttributeError, TypeError) as error:
                yield f"{ast.unparse(call)}: {error}"


def problems_of(path: Path) -> Iterator[str]:
    text = path.read_text()
    if path.suffix == ".py":
        return problems([text] if "examples" in path.parts else [], text)
    blocks = [each.body for each in fences(text) if each.info == "python"]
    return problems([] if path == ROOT / REFERENCE else blocks, prose(text))


def test_documented_calls_fit_the_signatures() -> None:
    paths = [*pages(), *ROOT.glob("client/**/*.py")]
    paths.remove(ROOT / "client/typescript/README.md")
    assert [f"{path.name}: {problem}" for path in paths for problem in problems_of(path)] == []


@pytest.mark.parametrize(
    ("code", "text"),
    [
        ("", "Call `final_pages(board, window)`."),
        ("", "Call `rank(..., detail=False)`."),
        ('game.top("points", "day")', ""),
        ('game.set_score("points", "ann", 1)', ""),
        ('game.tally.count("logins", key="k")', ""),
        ("game.no_such_method()", ""),
        ('eu = ring.client("eu")\neu.rank("points")', ""),
        ('with Reader(url) as ranks:\n    ranks.top("points", after=write)', ""),
        ("Client(urls, token)", ""),
    ],
)
def test_an_invalid_call_is_reported(code: str, text: str) -> None:
    assert len(list(problems([code], text))) == 1


@pytest.mark.parametrize(
    ("blocking", "asynchronous", "prefix"),
    [(Client, AsyncClient, ""), (Reader, AsyncReader, "reader.")],
)
def test_reference_covers_both_variants(blocking: type, asynchronous: type, prefix: str) -> None:
    blocking_api, async_api = (
        {name: parameters_of(each) for name, each in {"": kind, **public_methods(kind)}.items()}
        for kind in (blocking, asynchronous)
    )
    assert blocking_api == async_api
    headings = re.findall(r"^#+ `?([^`\n]+)", page(REFERENCE).lower(), re.MULTILINE)
    for name in public_methods(blocking):
        assert headings.count(prefix + name) == 1, name
