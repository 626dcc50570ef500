"""The recipes of docs/operations/install.md work outside the checkout.

They install the pinned dependencies from pip's configured package index. The container image is
tested in tests/integration/machines/test_image.py.
"""

import asyncio
import json
import os
import re
import shutil
import signal
import sys
import sysconfig
import tomllib
from asyncio.subprocess import PIPE
from contextlib import asynccontextmanager, suppress
from importlib.metadata import distributions
from pathlib import Path
from zipfile import ZipFile

import aiohttp
import pytest
import pytest_asyncio
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from cluster.local_ring.agent import free_port, release_ports
from tests.integration.docs.test_docs_recipes import scripts
from tests.integration.fixtures.packages_rig import (
    check_python_package,
    commit_all,
    copy_clients,
    files_of,
    shell,
)
from tests.unit.documents import ROOT, page
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
PAGE = "docs/operations/install.md"
VERSION = tomllib.loads(page("pyproject.toml"))["project"]["version"]
PIP = {name: value for name, value in os.environ.items() if name.startswith("PIP_")} | {
    "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
    "PIP_CONSTRAINT": str(ROOT / "constraints.txt"),
    "PIP_BUILD_CONSTRAINT": str(ROOT / "constraints.txt"),
    "PIP_COMPILE": "0",  # most modules are never imported
}
# A user's pip has no constraints except those that the recipe passes.
UNCONSTRAINED_PIP = {name: value for name, value in PIP.items() if name != "PIP_CONSTRAINT"}
ISOLATED = {name: value for name, value in os.environ.items() if not name.startswith("PYTHON")}


def copy_sources(folder):
    """Copy only the image's build context, which shows that it is enough to build the package."""
    for name in re.findall(r"^!(.*)", page("deploy/Dockerfile.dockerignore"), re.MULTILINE):
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        if (ROOT / name).is_dir():
            ignored = shutil.ignore_patterns("__pycache__")
            shutil.copytree(ROOT / name, folder / name, ignore=ignored)
        else:
            shutil.copy(ROOT / name, folder / name)
    return folder


def wheel_environment(tmp_path_factory, *other_packages):
    """A virtual environment with the wheel. Only the dependencies come from the tests' own."""
    sources, venv = copy_sources(tmp_path_factory.mktemp("src")), tmp_path_factory.mktemp("venv")
    script = f"""pip wheel --no-deps --wheel-dir dist . {" ".join(map(str, other_packages))}
        {sys.executable} -m venv --without-pip {venv}
        pip --python {venv} install --no-deps dist/*.whl"""
    asyncio.run(shell(script, sources, **PIP))
    shutil.rmtree(sources)
    (packages,) = venv.glob("lib/*/site-packages")
    (packages / "dependencies.pth").write_text(sysconfig.get_path("purelib"))
    origins = "bin/python -c 'import agent, cluster; print(agent, cluster)'"
    assert asyncio.run(shell(origins, venv)).count(str(packages)) == 2
    return venv


def assert_tested_versions(venv):
    """Every dependency in a virtual environment has the version that constraints.txt pins."""
    lines = [line for line in page("constraints.txt").splitlines() if not line.startswith("#")]
    pins = {
        canonicalize_name(pin.name): str(pin.specifier)
        for pin in map(Requirement, lines)
        if pin.marker is None or pin.marker.evaluate()
    }
    (packages,) = venv.glob("lib/*/site-packages")
    installed = {
        canonicalize_name(package.name): f"=={package.version}"
        for package in distributions(path=[str(packages)])
    }
    # pip and setuptools come with the environment.
    dependencies = installed.keys() - {"pip", "setuptools", "tallyring", "tallyring-client"}
    assert "msgspec" in dependencies
    assert {name: installed[name] for name in dependencies if installed[name] != pins[name]} == {}


async def install(script, folder):
    """Run a recipe, and check that it installs the whole server. Returns the program's path."""
    venv = folder / "venv"
    script = script.removeprefix("sudo ").replace("/opt/tallyring", str(venv))
    script = script.replace("/usr/local/bin", str(folder))
    await shell(script, folder, **UNCONSTRAINED_PIP, TMPDIR=str(folder))
    assert_tested_versions(venv)
    (packages,) = venv.glob("lib/*/site-packages")
    for name in ("agent", "cluster"):
        missing = files_of(ROOT / name) - files_of(packages / name)
        assert {path.name for path in missing} <= {"README.md", "descriptions.toml"}
    assert (packages / "pytest_tallyring.py").is_file()
    await shell("venv/bin/python -c 'import agent.backups.s3_store'", folder)
    assert VERSION in await shell("venv/bin/tallyring --version", folder)
    return venv / "bin/tallyring"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def tallyring(tmp_path_factory):
    """The program, installed from a wheel whose sources have been deleted."""
    build, installation = scripts(PAGE, "From a wheel")
    checkout, machine = copy_sources(tmp_path_factory.mktemp("src")), tmp_path_factory.mktemp("opt")
    for name in ("bench", "tests/chaos", "tests/simulator"):  # which the wheel must omit
        shutil.copytree(ROOT / name, checkout / name)
    await shell(build, checkout, **PIP)
    (wheel,) = checkout.glob("dist/tallyring-*.whl")
    with ZipFile(wheel) as archive:
        top_level = {name.partition("/")[0] for name in archive.namelist()}
    assert top_level == {
        "agent",
        "cluster",
        "pytest_tallyring.py",
        f"tallyring-{VERSION}.dist-info",
    }
    shutil.move(checkout / "dist", machine)
    shutil.rmtree(checkout)
    return await install(installation, machine)


@asynccontextmanager
async def running(*command, folder, **variables):
    process = await asyncio.create_subprocess_exec(
        *command, cwd=folder, env=ISOLATED | variables, stdout=PIPE
    )
    try:
        yield process
    finally:
        with suppress(ProcessLookupError):
            process.send_signal(signal.SIGINT)
        await process.communicate()
    assert process.returncode == 0


async def get(session, url):
    """The body of a successful response, or None."""
    with suppress(aiohttp.ClientConnectionError):
        async with session.get(url) as response:
            return await response.text() if response.ok else None


async def test_wheel_serves_the_sample_game_console_and_openapi(tallyring, tmp_path):
    # The default ports belong to the tests of `tallyring try`, which may run concurrently.
    port = free_port(count=2)
    release_ports(range(port, port + 2))  # the command reserves them itself
    command = tallyring, "try", "--no-browser", f"--port={port}"
    async with (
        running(*command, folder=tmp_path) as process,
        aiohttp.ClientSession() as session,
    ):
        banner = (await process.stdout.readuntil(b"Ctrl-C stops")).decode()
        url, us_url = (f"http://127.0.0.1:{each}" for each in (port, port + 1))
        assert set(re.findall(r"http://[\d.:]+", banner)) == {url, us_url}
        assert await get(session, f"{us_url}/v1/boards/trophies")
        await eventually(lambda: get(session, f"{url}/v1/boards/trophies/entries/ada"))
        assert await get(session, url) == page("agent/console/index.html")
        assert await get(session, f"{url}/console/app.js") == page("agent/console/app.js")
        served = json.loads(await get(session, f"{url}/openapi.json"))
        assert served["paths"] == json.loads(page("docs/reference/openapi.json"))["paths"]


async def test_git_recipe_installs_the_server_with_tested_versions(tmp_path_factory, tmp_path):
    (recipe,) = scripts(PAGE, "From a Git URL")
    await install(await commit_all(copy_sources(tmp_path_factory.mktemp("src")), recipe), tmp_path)


async def test_git_recipe_installs_the_client_with_tested_versions(tmp_path_factory, tmp_path):
    recipe, _ = scripts(PAGE, "Python client")
    repository = copy_clients(tmp_path_factory.mktemp("src"))
    shutil.copy(ROOT / "constraints.txt", repository)
    script = f"python3 -m venv venv\n. venv/bin/activate\n{await commit_all(repository, recipe)}"
    await shell(script, tmp_path, **UNCONSTRAINED_PIP)
    assert_tested_versions(tmp_path / "venv")
    await check_python_package(tmp_path)


async def test_local_agent_page_installs_the_server_and_the_client(tmp_path):
    (installation,) = scripts("docs/local-agent.md", "Install")
    checkout = copy_sources(tmp_path)
    ignored = shutil.ignore_patterns("__pycache__", "typescript", "*.egg-info")
    shutil.copytree(ROOT / "client", checkout / "client", ignore=ignored)
    await shell(installation, checkout, **UNCONSTRAINED_PIP)
    assert_tested_versions(checkout / ".venv")
    assert VERSION in await shell(".venv/bin/tallyring --version", checkout)
    await shell(".venv/bin/python -c 'from tallyring import Client'", checkout)


async def test_wheel_runs_size(tallyring, tmp_path):
    await shell(f"'{tallyring}' size --players 1M", tmp_path)


async def test_wheel_runs_the_demo(tallyring: Path, tmp_path: Path) -> None:
    await shell(f"'{tallyring}' demo --rows 300", tmp_path)


@pytest.fixture
def game_environment(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A virtual environment with the wheels of the server and the client."""
    client = tmp_path_factory.mktemp("client") / "source"
    ignored = shutil.ignore_patterns("__pycache__", "build", "typescript", "*.egg-info")
    shutil.copytree(ROOT / "client", client, ignore=ignored)
    return wheel_environment(tmp_path_factory, client)


async def test_wheel_provides_the_pytest_fixture(game_environment: Path, tmp_path: Path) -> None:
    (tmp_path / "test_game.py").write_text(
        """
def test_score(tallyring_ring):
    game = tallyring_ring.client()
    game.create("wins", rule="sum")
    assert game.add("wins", "ann", 3).score == {"all": 3}
"""
    )
    assert "1 passed" in await shell(f"'{game_environment}/bin/python' -m pytest", tmp_path)
