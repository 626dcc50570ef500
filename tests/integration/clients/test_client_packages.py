"""Both clients work when packaged and installed with the commands of their READMEs.

No registry is contacted. .ci/run provides OLDEST_WHEELS, a folder with the oldest versions that
client/pyproject.toml allows, and OLDEST_TSC, the oldest TypeScript that the README names.
"""

import asyncio
import os
import shutil
import sys
from asyncio.subprocess import PIPE, STDOUT

import pytest
import pytest_asyncio

from tests.integration.fixtures.node_rig import needs_node
from tests.unit.documents import ROOT, fences, page

pytestmark = pytest.mark.asyncio(loop_scope="module")
WHEELS, TSC = os.environ.get("OLDEST_WHEELS"), os.environ.get("OLDEST_TSC")
needs_npm = pytest.mark.skipif(shutil.which("npm") is None, reason="npm is not installed")
USES_TYPES = """
import { Client, Refused, type Rank, type Written } from "tallyring-client";

const game = new Client("http://127.0.0.1:7401");
const one: Written = await game.write({ board: "xp", member: "ann", add: 1 });
const several = await game.write([{ board: "xp", member: "ann", add: 1 }], { ack: "replicated" });
const me: Rank = await game.rank("xp", "ann", { previous: true, after: several });
const before: number | undefined = me.previous?.score;
const points: number = (await game.rank<{ points: number }>("league", "ann")).score.points;
await game.count("logins", 1, { key: "login-7", at: Date.now() });
await game.top("xp", { after: await game.ban("eve", { reason: "bot" }) });
for (const read of await game.read([{ board: "xp" }])) if (read instanceof Refused) read.code;
// @ts-expect-error: a member is required
await game.write({ board: "xp", add: 1 });
// @ts-expect-error: a rank is a number
const wrong: string = me.rank;
"""


async def shell(command, folder, **variables):
    """Run a command that must succeed, without access to the checkout's modules."""
    inherited = {
        name: value for name, value in os.environ.items() if not name.startswith(("PYTHONP", "PIP"))
    }
    process = await asyncio.create_subprocess_shell(
        command, cwd=folder, env=inherited | variables, stdout=PIPE, stderr=STDOUT
    )
    output = (await process.communicate())[0].decode()
    assert process.returncode == 0, output
    return output


def examples(readme, language, url=""):
    text = "\n".join(block.body for block in fences(page(readme)) if block.info == language)
    return text.replace("http://127.0.0.1:7401", url).replace("http://127.0.0.1:7402", url)


async def install(readme, built, folder, **variables):
    """Build in a copy of the checkout, delete that, and install in `folder / "project"`."""
    checkout, project = folder / "checkout", folder / "project"
    ignored = shutil.ignore_patterns("build", "*.egg-info", "__pycache__", "node_modules")
    shutil.copytree(ROOT / "client", checkout / "client", ignore=ignored)
    in_checkout, in_project = examples(readme, "sh").splitlines()[:2]
    await shell(in_checkout, checkout, **variables)
    (package,) = checkout.glob(built)
    shutil.move(package, project)
    shutil.rmtree(checkout)
    await shell(in_project, project, **variables)


@pytest.mark.skipif(WHEELS is None, reason="OLDEST_WHEELS is not set")
async def test_the_wheel_runs_the_readme_in_a_new_environment(api, tmp_path):
    project = tmp_path / "project"
    project.mkdir()
    await shell(f"'{sys.executable}' -m venv venv", project)
    variables = {
        "PATH": f"{project / 'venv/bin'}{os.pathsep}{os.environ['PATH']}",
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": WHEELS,
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    }
    await install("client/README.md", "vendor", tmp_path, **variables)
    (project / "example.py").write_text(examples("client/README.md", "python", api.url))
    assert "not_ranked" in await shell("python example.py", project, **variables)

    extra = "pip install 'tallyring-client[redis]' && python -c 'import tallyring.redis'"
    await shell(extra, project, **variables)
    (installed,) = project.glob("venv/lib/*/site-packages/tallyring")
    assert files_of(installed) == files_of(ROOT / "client/tallyring")


def files_of(folder):
    return {path.relative_to(folder) for path in folder.rglob("*.*") if path.suffix != ".pyc"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node_project(tmp_path_factory):
    tmp_path = tmp_path_factory.mktemp("npm")
    project = tmp_path / "project"
    project.mkdir()
    (project / "package.json").write_text('{"type": "module"}')
    settings = {"offline": "true", "audit": "false", "update_notifier": "false"}
    settings["cache"] = str(tmp_path / "cache")
    variables = {f"npm_config_{name}": value for name, value in settings.items()}
    await install("client/typescript/README.md", "*.tgz", tmp_path, **variables)
    return project


@needs_node
@needs_npm
async def test_the_archive_runs_the_readme_in_an_empty_project(api, node_project):
    example = examples("client/typescript/README.md", "js", api.url)
    (node_project / "example.js").write_text(f'import "tallyring-client/tls";\n{example}')
    assert "ann" in await shell("node example.js", node_project)


@needs_npm
@pytest.mark.skipif(TSC is None, reason="OLDEST_TSC is not set")
async def test_the_archive_has_complete_types(node_project):
    others = 'export { FileOutbox } from "tallyring-client/file-outbox";\n'
    others += 'export { withCaFile } from "tallyring-client/tls";\n'
    (node_project / "uses.ts").write_text(USES_TYPES + others)
    options = "--strict --noEmit --target es2022 --module nodenext"
    await shell(f"'{TSC}' {options} uses.ts", node_project)
