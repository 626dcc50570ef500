"""Builds the TypeScript client: its types from the OpenAPI document, then JavaScript.

    make typescript    writes client/typescript/api.d.ts and dist/; needs npm

Each built file begins with a digest of its own source, so a test can detect a stale build without
npm, and a change to one source leaves the other files untouched.
"""

from __future__ import annotations

import hashlib
import json
import re
import shutil
import subprocess
import tempfile
from pathlib import Path
from typing import Any

from agent.api.http.openapi import document
from agent.api.routes import ROUTES

FOLDER = Path(__file__).resolve().parents[2] / "client/typescript"
SOURCES = sorted((FOLDER / "src").rglob("*.ts"))
SOURCE_OF = {
    FOLDER / "dist" / source.relative_to(FOLDER / "src").with_suffix(suffix): source
    for source in SOURCES
    for suffix in (".js", ".d.ts")
}
BUILT = (FOLDER / "api.d.ts", *SOURCE_OF)


def with_unions(schema: Any) -> Any:
    """Replace conditional schemas, which openapi-typescript ignores, with equivalent unions."""
    if isinstance(schema, list):
        return [with_unions(each) for each in schema]
    if not isinstance(schema, dict):
        return schema
    result = {name: with_unions(each) for name, each in schema.items()}
    if result.pop("if", None):
        result["anyOf"] = [result.pop("else"), result.pop("then")]
    return result


def schemas() -> dict[str, Any]:
    """The schemas that the client names, and those that they refer to, as a document."""
    given = document(ROUTES)
    sources = "".join(file.read_text() for file in SOURCES)
    wanted, found = set(re.findall(r'Schemas\["(\w+)"\]', sources)), dict[str, Any]()
    while wanted:
        name = wanted.pop()
        found[name] = with_unions(given["components"]["schemas"][name])
        wanted |= set(re.findall(r"#/components/schemas/(\w+)", json.dumps(found[name])))
        wanted -= found.keys()
    components = {"schemas": dict(sorted(found.items()))}
    return {"openapi": given["openapi"], "info": given["info"], "components": components}


def first_line(built: Path) -> str:
    """The header of a built file, with the digest of the schemas or of its TypeScript source."""
    source = json.dumps(schemas()) if built.parent == FOLDER else SOURCE_OF[built].read_text()
    digest = hashlib.sha256(source.encode()).hexdigest()[:16]
    return f"// Made by `make typescript` from {digest}\n"


def build() -> None:
    """Write the built files. npm works in a copy of the folder, so that nothing else is left."""
    with tempfile.TemporaryDirectory() as temporary:
        copy = Path(temporary) / "client"
        shutil.copytree(FOLDER, copy)
        (copy / "openapi.json").write_text(json.dumps(schemas()))
        for command in (
            "npm install --silent",
            "npx openapi-typescript openapi.json --output api.d.ts --default-non-nullable=false",
            "npx tsc",
        ):
            subprocess.run(command.split(), cwd=copy, check=True)
        for file in BUILT:
            built = copy / file.relative_to(FOLDER)
            file.parent.mkdir(exist_ok=True)
            file.write_text(first_line(file) + built.read_text())


if __name__ == "__main__":
    build()
