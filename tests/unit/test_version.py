"""Everything that is released together states the same version."""

import json
import re
import tomllib

from tests.unit.documents import ROOT, page, pages

VERSION = tomllib.loads(page("pyproject.toml"))["project"]["version"]
SEMVER = VERSION.replace(".dev", "-dev.")  # as npm and Helm require


def test_clients_and_chart_have_the_version_of_the_server():
    assert tomllib.loads(page("client/pyproject.toml"))["project"]["version"] == VERSION
    assert json.loads(page("client/typescript/package.json"))["version"] == SEMVER
    assert f"version: {SEMVER}" in page("deploy/helm/Chart.yaml").splitlines()


def test_changelog_has_this_version():
    heading = "Unreleased" if ".dev" in VERSION else VERSION
    assert f"## {heading}" in page("CHANGELOG.md").splitlines()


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
