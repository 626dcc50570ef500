"""The agent's dependency bounds admit no release that is older than the tested one."""

import tomllib
from importlib.metadata import version

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name
from packaging.version import Version

from tests.unit.documents import page

PROJECT = tomllib.loads(page("pyproject.toml"))["project"]
BOUNDS = {
    requirement.name: {each.operator: Version(each.version) for each in requirement.specifier}
    for requirement in map(
        Requirement, PROJECT["dependencies"] + PROJECT["optional-dependencies"]["otel"]
    )
}


def test_lower_bounds_are_the_tested_releases():
    pins = [line.split("==") for line in page("constraints.txt").splitlines() if "==" in line]
    tested = {canonicalize_name(name): Version(release) for name, release in pins}
    assert {name: bounds[">="] for name, bounds in BOUNDS.items()} == {
        name: tested[name] for name in BOUNDS
    }


def test_aiohttp_is_limited_to_the_tested_minor_release():
    tested = Version(version("aiohttp"))
    assert BOUNDS["aiohttp"]["<"] == Version(f"{tested.major}.{tested.minor + 1}")
