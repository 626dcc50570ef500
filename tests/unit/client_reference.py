"""Generates docs/reference/python-client.md from the client's signatures and docstrings."""

from __future__ import annotations

import ast
import inspect
import re
from collections.abc import Callable, Iterator, Mapping
from functools import cache
from inspect import Parameter

from tallyring import AsyncClient, Client, Entry, Tally
from tallyring.methods.base import BaseClient
from tallyring.redis import AsyncReader, Reader

from tests.unit.documents import ROOT, page, rows, sections, ticked

Function = Callable[..., object]

SECTIONS = {
    "WriteMethods": "Writes",
    "ReadMethods": "Reads",
    "FinalMethods": "Final standings",
    "ProfileMethods": "Member profiles",
    "LeagueMethods": "Leagues",
    "CounterMethods": "Counters and feeds",
    "CorrectionMethods": "Corrections and imports",
    "ModerationMethods": "Moderation",
    "BoardMethods": "Board definitions",
}
TALLY_METHODS = ("add", "count", "like", "unlike")  # the others are for the client's own use
LINE_CHARS_MAX = 100
_TYPE_NAME = re.compile(r"\b[A-Z]\w+")


def methods_of(kind: type) -> dict[str, Function]:
    """The public methods that a class itself defines, in source order."""
    return {
        name: member
        for name, member in vars(kind).items()
        if inspect.isfunction(member) and not name.startswith("_")
    }


def parameters_of(function: Function) -> list[Parameter]:
    return [each for each in inspect.signature(function).parameters.values() if each.name != "self"]


@cache
def _result_links() -> dict[str, str]:
    """Where python-results.md describes each type."""
    return {
        name: f"python-results.md#{heading.lower().replace(' ', '-')}"
        for heading, text in sections(page("docs/reference/python-results.md"), 2).items()
        for row in rows(text)
        for name in ticked(row[0])
    }


@cache
def _type_sources() -> dict[str, str]:
    """The source of each class and type alias at the top level of the HTTP client's modules."""
    sources = {}
    package = ROOT / "client/tallyring"
    for path in sorted({*package.rglob("*.py")} - {*package.glob("redis/*.py")}):
        text = path.read_text()
        for node in ast.parse(text).body:
            if isinstance(node, ast.ClassDef | ast.Assign | ast.AnnAssign):
                source = ast.get_source_segment(text, node) or ""
                if name := re.match(r"(?:class )?([A-Z][a-z]\w+)", source):
                    sources[name[1]] = source.replace(": TypeAlias", "")
    return sources


def _default(value: object) -> str:
    if isinstance(value, Mapping):
        return repr(dict(value))
    return repr(value).replace("'", '"').replace("<factory>", "...")


def _signature(name: str, function: Function) -> str:
    """A signature as a code block."""
    arguments, previous = [], None
    for each in parameters_of(function):
        if each.kind is each.KEYWORD_ONLY and previous not in (each.kind, each.VAR_POSITIONAL):
            arguments.append("*")
        stars = {each.VAR_POSITIONAL: "*", each.VAR_KEYWORD: "**"}.get(each.kind, "")
        default = "" if each.default is each.empty else f" = {_default(each.default)}"
        arguments.append(f"{stars}{each.name}: {each.annotation}{default}")
        previous = each.kind
    text = f"{name}({', '.join(arguments)})"
    if previous is Parameter.KEYWORD_ONLY or len(text) > LINE_CHARS_MAX:
        lines = (f"    {each},\n" for each in arguments)
        text = f"{name}(\n{''.join(lines)})"
    return f"```python\n{text}\n```"


def _docstring(documented: object) -> Iterator[str]:
    """Convert a docstring to Markdown, with lists for its `Args` and `Raises` sections."""
    for paragraph in (inspect.getdoc(documented) or "").split("\n\n"):
        heading, _, body = paragraph.partition("\n")
        if heading not in ("Args:", "Raises:"):
            yield paragraph
            continue
        items = []
        for item in re.split(r"\n(?=    \S)", body):
            names, _, text = " ".join(item.split()).partition(": ")
            prefix = "Raises " if heading == "Raises:" else ""
            items.append(f"- {prefix}`{names.replace(', ', '`, `')}`: {text}")
        yield "\n".join(items)


def _linked(annotation: str) -> str:
    """A type, with a link for each name in it that the manual describes."""
    links = dict.fromkeys(_type_sources(), "#types") | _result_links()
    if annotation in links:
        return f"[`{annotation}`]({links[annotation]})"
    names = [name for name in _TYPE_NAME.findall(annotation) if name in links]
    return f"`{annotation}`" + (f" (see {', '.join(map(_linked, names))})" if names else "")


def _outcome(function: Function) -> Iterator[str]:
    """What a method returns. The page's introduction says that asyncio code awaits the rest."""
    annotation = inspect.signature(function).return_annotation
    if inspect.isasyncgenfunction(function):
        item = annotation.removeprefix("AsyncGenerator[").removesuffix("]")
        yield f"Yields {_linked(item)}."
    elif not inspect.iscoroutinefunction(function):
        yield f"Returns {_linked(annotation)}. Call it without `await`."
    elif annotation != "None":
        yield f"Returns {_linked(annotation)}."


def _methods(methods: Mapping[str, Function], prefix: str = "") -> Iterator[str]:
    for name, function in methods.items():
        yield f"### `{prefix}{name}`"
        yield _signature(prefix + name, function)
        yield from _docstring(function)
        yield from _outcome(function)


def _constructors(blocking: type, asynchronous: type) -> Iterator[str]:
    yield _signature(blocking.__name__, asynchronous)
    yield f"`{blocking.__name__}`: " + " ".join((inspect.getdoc(blocking) or "").split())
    summary, *details = _docstring(asynchronous)
    yield f"`{asynchronous.__name__}`: {summary}"
    yield from details


def _types(functions: list[Function]) -> Iterator[str]:
    """The source of the dictionaries, protocols and aliases that these signatures refer to."""
    described = {*_result_links(), "Entry", "TallyringError", "Refused"}
    pending = [str(inspect.signature(function)) for function in functions]
    sources = {}
    while pending:
        code = re.sub(r'""".*?"""', "", pending.pop(), flags=re.DOTALL)
        for name in set(_TYPE_NAME.findall(code)) & _type_sources().keys() - described:
            described.add(name)
            sources[name] = _type_sources()[name]
            pending.append(sources[name])
    aliases = [source for _, source in sorted(sources.items()) if not source.startswith("class")]
    classes = [source for _, source in sorted(sources.items()) if source.startswith("class")]
    for block in ("\n".join(aliases), *classes):
        yield f"```python\n{block}\n```"


def python_client() -> Iterator[str]:
    groups = {SECTIONS[base.__name__]: base for base in AsyncClient.__bases__}
    yield "| Section | Methods |\n|---|---|\n" + "\n".join(
        f"| {heading} | {', '.join(f'[`{name}`](#{name})' for name in methods_of(base))} |"
        for heading, base in ({"Client": BaseClient} | groups).items()
    )
    yield "## Client"
    yield from _constructors(Client, AsyncClient)
    yield from _methods(methods_of(BaseClient))
    for heading, base in groups.items():
        yield f"## {heading}"
        yield from _docstring(base)
        yield from _methods(methods_of(base))
    yield "## Entry"
    yield _signature("Entry", Entry)
    yield from _docstring(Entry)
    yield "## Tallies"
    yield from _docstring(Tally)
    yield from _methods({name: getattr(Tally, name) for name in TALLY_METHODS}, "tally.")
    yield "## Direct reader"
    yield from _constructors(Reader, AsyncReader)
    yield from _methods(methods_of(AsyncReader), "reader.")
    yield "## Types"
    kinds = (BaseClient, *groups.values(), AsyncReader)
    yield from _types(
        [AsyncClient, *(each for kind in kinds for each in methods_of(kind).values())]
    )
