"""Lists the public interface as one fact per line. Removing a line needs an upgrade step.

Run as a script, it describes the source tree on PYTHONPATH.
"""

import inspect
import re
import sys
from dataclasses import MISSING, fields
from importlib import import_module
from pathlib import Path
from typing import get_type_hints

import click


def http_api(document):
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            route = f"http {method.upper()} {path}"
            yield route
            for parameter in operation.get("parameters", ()):
                yield f"{route} {parameter['in']} {parameter['name']}"
            bodies = {"request": operation.get("requestBody", {}), **operation["responses"]}
            for status, body in bodies.items():
                for media, content in body.get("content", {}).items():
                    if media == "application/problem+json":
                        yield from _fields("http problem ", content["schema"], document)
                        continue
                    yield f"{route} {status} {media}"
                    if media == "application/json":
                        yield from _fields(f"{route} {status} ", content.get("schema"), document)


def _fields(prefix, schema, document):
    if not isinstance(schema, dict):
        return
    if "$ref" in schema:
        schema = document["components"]["schemas"][schema["$ref"].rpartition("/")[2]]
    for value in schema.get("enum", ()):
        yield f"{prefix}={value}"
    for name, child in schema.get("properties", {}).items():
        yield f"{prefix}.{name}"
        yield from _fields(f"{prefix}.{name}", child, document)
    for keyword in ("anyOf", "oneOf", "allOf"):
        for child in schema.get(keyword, ()):
            yield from _fields(prefix, child, document)
    for keyword in ("then", "else"):
        yield from _fields(prefix, schema.get(keyword), document)
    for keyword in ("items", "additionalProperties"):
        yield from _fields(f"{prefix}[]", schema.get(keyword), document)


def metrics(exposition):
    for name, kind in re.findall(r"^# TYPE (tallyring_\w+) (\w+)$", exposition, re.MULTILINE):
        yield f"metric {name} {kind}"


def commands(command, prefix="cli tallyring"):
    yield prefix
    arguments = [each for each in command.params if isinstance(each, click.Argument)]
    for each in command.params:
        for name in [f"argument {arguments.index(each)}"] if each in arguments else each.opts:
            yield f"{prefix} {name}"
            if not each.required:
                yield f"{prefix} {name} optional"
            if each.envvar:
                yield f"{prefix} {name} ${each.envvar}"
            for choice in getattr(each.type, "choices", ()):
                yield f"{prefix} {name}={choice}"
    if isinstance(command, click.Group):
        context = click.Context(command)
        for name in command.list_commands(context):
            yield from commands(command.get_command(context, name), f"{prefix} {name}")


def settings(config):
    for section, kind in get_type_hints(config).items():
        for setting in fields(kind):
            yield f"setting {section}.{setting.name}"
            if setting.default is not MISSING or setting.default_factory is not MISSING:
                yield f"setting {section}.{setting.name} optional"


def signatures(prefix, value):
    yield prefix
    if inspect.isclass(value):
        package = value.__module__.partition(".")[0]
        for base in value.__mro__:
            if base.__module__.partition(".")[0] == package:
                for name in {*vars(base), *inspect.get_annotations(base)}:
                    if name == "__init__" or not name.startswith("_"):
                        yield from signatures(f"{prefix}.{name}", getattr(value, name, None))
    elif inspect.isfunction(inspect.unwrap(value)) or inspect.ismethod(value):
        for position, parameter in enumerate(inspect.signature(value).parameters.values()):
            yield f"{prefix}({parameter.name})"
            if parameter.kind <= parameter.POSITIONAL_OR_KEYWORD:
                yield f"{prefix}({parameter.name}) position {position}"
            if parameter.default is not parameter.empty:
                yield f"{prefix}({parameter.name}) optional"


def libraries(tree):
    client = import_module("tallyring")
    for name in client.__all__:
        yield from signatures(f"python tallyring.{name}", getattr(client, name))
    for name in ("AsyncReader", "Reader"):
        reader = getattr(import_module("tallyring.redis"), name)
        yield from signatures(f"python tallyring.redis.{name}", reader)
    # Of `agent.crdt`, only the functions in its README's example are public.
    readme = (tree / "agent/crdt/README.md").read_text()
    for module in re.search(r"from agent\.crdt import (.*)", readme)[1].split(", "):
        for name in re.findall(rf"\b{module}\.(\w+)\(", readme):
            function = getattr(import_module(f"agent.crdt.{module}"), name)
            yield from signatures(f"python agent.crdt.{module}.{name}", function)


def source_tree(tree):
    yield from commands(import_module("cluster.cli").main)
    yield from settings(import_module("agent.config").Config)
    yield from libraries(tree)


if __name__ == "__main__":
    sys.stdout.write("\n".join(source_tree(Path.cwd())))
