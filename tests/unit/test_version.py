"""Everything that is released together states the same version."""

import json
import re
import tomllib

import pytest

from tests.releases import PREVIOUS_VERSION, VERSIONS
from tests.unit.documents import ROOT, page, pages
from tests.unit.shown_output import assert_shown

VERSION = tomllib.loads(page("pyproject.toml"))["project"]["version"]
SEMVER = VERSION.replace(".dev", "-dev.")  # as npm and Helm require


def test_clients_and_chart_have_the_version_of_the_server():
    assert tomllib.loads(page("client/pyproject.toml"))["project"]["version"] == VERSION
    assert json.loads(page("client/typescript/package.json"))["version"] == SEMVER
    assert f"version: {SEMVER}" in page("deploy/helm/Chart.yaml").splitlines()


def test_changelog_has_this_version():
    heading = "Unreleased" if ".dev" in VERSION else VERSION
    assert f"## {heading}" in page("CHANGELOG.md").splitlines()


def test_every_release_is_recorded():
    assert {path.name for path in (ROOT / "tests/compatibility/releases").iterdir()} == {*VERSIONS}


def test_newest_earlier_section_of_the_changelog_is_the_previous_release():
    versions = re.findall(r"(?m)^## (\d+\.\d+\.\d+)$", page("CHANGELOG.md"))
    assert next(version for version in versions if version != VERSION) == PREVIOUS_VERSION


def test_manual_names_images_and_packages_of_this_version():
    artifact = re.compile(
        r'(?:tallyring(?:[-_]client)?[:-]|newTag: ")(\d+\.\d+\.\d+(?:\.dev\d+|-dev\.\d+)?)'
    )
    named = {
        (str(path.relative_to(ROOT)), version)
        for path in pages()
        for version in artifact.findall(path.read_text())
    }
    assert named
    assert {(name, version) for name, version in named if version not in (VERSION, SEMVER)} == set()


@pytest.mark.parametrize("version", ["0.10.0", "0.10.0.dev0"])
def test_output_in_the_manual_may_show_another_version_but_no_other_address(version):
    assert_shown("eu  0.9.0  10.0.0.1", f"eu  {version}  10.0.0.1")
    for address in ("10.0.0.2", "11.0.0.1"):
        with pytest.raises(AssertionError):
            assert_shown("eu  0.9.0  10.0.0.1", f"eu  {version}  {address}")
