"""Both clients work when packaged and installed with the commands of the manual.

No registry is contacted. .ci/run provides OLDEST_WHEELS, a folder with the oldest versions that
client/pyproject.toml allows, and OLDEST_TSC, the oldest TypeScript that the README names.
The recipe for Git needs a package index, and runs in tests/integration/docs/test_docs_install.py.
"""

import os
import shutil
import sys

import pytest
import pytest_asyncio

from tests.integration.fixtures.node_rig import needs_node
from tests.integration.fixtures.packages_rig import check_python_package, copy_clients, shell
from tests.unit.documents import fences, page, sections

pytestmark = pytest.mark.asyncio(loop_scope="module")
WHEELS, TSC = os.environ.get("OLDEST_WHEELS"), os.environ.get("OLDEST_TSC")
RECIPES = sections(page("docs/operations/install.md"), 2)
needs_wheels = pytest.mark.skipif(WHEELS is None, reason="OLDEST_WHEELS is not set")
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
READ_TYPES = """
import { Client, Refused } from "tallyring-client";
import type { Among, FinalRank, Page, Rank, ReadRequest, ReadResult } from "tallyring-client";

const game = new Client("http://127.0.0.1:7401");
const ann = { board: "xp", member: "ann" };
const [top, me, friends, reward, either] = await game.read([
  { board: "xp", group: "league", group_of: "ann" },
  ann,
  { board: "xp", members: ["ann", 7] },
  { ...ann, final: true },
  { ...ann, final: Date.now() > 0 },
]);
top satisfies Page | Refused;
me satisfies Rank | Refused;
friends satisfies Among | Refused;
reward satisfies FinalRank | Refused;
if (!(me instanceof Refused)) me.score satisfies number;
// @ts-expect-error: the read may have failed
me.rank;
// @ts-expect-error: it may be a certified rank
either satisfies Rank | Refused;
// @ts-expect-error: a misspelled field
await game.read([ann, { board: "xp", membre: "ann" }]);

// These compiled with 0.5.0.
type Columns = { points: number };
const explicit: ReadResult<Columns>[] = await game.read<Columns>([ann]);
const inferred: ReadResult<Columns>[] = await game.read([ann]);
const [cast] = (await game.read([ann, { board: "xp" }])) as [Rank, Page];
const casts = (await game.read([ann, ann])) as Rank[];
const generic = <R extends ReadRequest>(reads: R[]): Promise<ReadResult[]> => game.read(reads);
class Logged extends Client {
  read<S = number>(reads: ReadRequest[]): Promise<ReadResult<S>[]> { return super.read<S>(reads); }
}
const appended = await game.read([ann]);
appended.push(...(await game.read([{ board: "xp" }])));
for (const read of await game.read([ann] as ReadRequest[])) if ("missing" in read) read.missing[0];
"""


def examples(readme, language, url=""):
    text = "\n".join(block.body for block in fences(page(readme)) if block.info == language)
    return text.replace("http://127.0.0.1:7401", url).replace("http://127.0.0.1:7402", url)


async def install(heading, built, folder, **variables):
    """Build in a copy of the checkout, delete that, and install in `folder / "project"`."""
    checkout, project = copy_clients(folder / "checkout"), folder / "project"
    in_checkout, in_project = fences(RECIPES[heading])[-1].body.splitlines()
    await shell(in_checkout, checkout, **variables)
    (package,) = checkout.glob(built)
    shutil.move(package, project)
    shutil.rmtree(checkout)
    await shell(in_project, project, **variables)


async def python_project(project):
    """Create a folder with a virtual environment, and return the variables that activate it."""
    project.mkdir()
    await shell(f"'{sys.executable}' -m venv venv", project)
    return {
        "PATH": f"{project / 'venv/bin'}{os.pathsep}{os.environ['PATH']}",
        "PIP_CONFIG_FILE": os.devnull,
        "PIP_NO_INDEX": "1",
        "PIP_FIND_LINKS": WHEELS,
        "PIP_DISABLE_PIP_VERSION_CHECK": "1",
    }


@needs_wheels
async def test_the_wheel_runs_the_readme_in_a_new_environment(api, tmp_path):
    project = tmp_path / "project"
    variables = await python_project(project)
    await install("Python client", "vendor", tmp_path, **variables)
    await check_python_package(project)
    await shell("pip uninstall --yes redis hiredis", project, **variables)  # they are optional
    (project / "example.py").write_text(examples("client/README.md", "python", api.url))
    assert "not_ranked" in await shell("python example.py", project, **variables)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def node_project(tmp_path_factory):
    tmp_path = tmp_path_factory.mktemp("npm")
    project = tmp_path / "project"
    project.mkdir()
    (project / "package.json").write_text('{"type": "module"}')
    settings = {"offline": "true", "audit": "false", "update_notifier": "false"}
    settings["cache"] = str(tmp_path / "cache")
    variables = {f"npm_config_{name}": value for name, value in settings.items()}
    await install("TypeScript client", "*.tgz", tmp_path, **variables)
    return project


@needs_node
@needs_npm
async def test_the_archive_runs_the_readme_in_an_empty_project(api, node_project):
    example = examples("client/typescript/README.md", "js", api.url)
    (node_project / "example.js").write_text(f'import "tallyring-client/tls";\n{example}')
    assert "ann" in await shell("node example.js", node_project)
    assert (node_project / "node_modules/tallyring-client/LICENSE").read_text() == page("LICENSE")


@needs_npm
@pytest.mark.skipif(TSC is None, reason="OLDEST_TSC is not set")
async def test_the_archive_has_complete_types(node_project):
    others = 'export { FileOutbox } from "tallyring-client/file-outbox";\n'
    others += 'export { withCaFile } from "tallyring-client/tls";\n'
    (node_project / "uses.ts").write_text(USES_TYPES + others)
    (node_project / "reads.ts").write_text(READ_TYPES)
    example = examples("client/typescript/README.md", "js")
    (node_project / "readme.ts").write_text(f"declare const process: any;\n{example}")
    options = "--strict --noEmit --target es2022 --module nodenext"
    await shell(f"'{TSC}' {options} uses.ts reads.ts readme.ts", node_project)
