"""The agent's dependency bounds admit no release that is older than the tested one."""

import tomllib
from importlib.metadata import version

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.unit.documents import page

PROJECT = tomllib.loads(page("pyproject.toml"))["project"]
REQUIRED = PROJECT["dependencies"] + PROJECT["optional-dependencies"]["otel"]


def specifiers(lines, **platform):
    """The versions by operator of each package that applies to a platform."""
    return {
        canonicalize_name(line.name): {s.operator: Version(s.version) for s in line.specifier}
        for line in map(Requirement, lines)
        if line.marker is None or line.marker.evaluate(platform)
    }


@pytest.mark.parametrize("machine", ["x86_64", "arm64"])
@pytest.mark.parametrize("system", ["linux", "darwin"])
def test_lower_bounds_are_the_tested_releases(system, machine):
    pins = [line for line in page("constraints.txt").splitlines() if "==" in line]
    bounds, tested = (
        specifiers(lines, sys_platform=system, platform_machine=machine)
        for lines in (REQUIRED, pins)
    )
    assert {name: bounds[name][">="] for name in bounds} == {n: tested[n]["=="] for n in bounds}
    assert ("<" in bounds["cryptography"]) == ((system, machine) == ("darwin", "x86_64"))


def test_aiohttp_is_limited_to_the_tested_minor_release():
    tested = Version(version("aiohttp"))
    assert specifiers(REQUIRED)["aiohttp"]["<"] == Version(f"{tested.major}.{tested.minor + 1}")
