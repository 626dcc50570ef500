"""The images and the cluster on which the tests run real pods."""

import hashlib
import shutil
import subprocess
from pathlib import Path

import pytest

from tests.compatibility.agent_process import export_release
from tests.integration.fixtures.downloads import CACHE, cached, wheels
from tests.integration.kubernetes.cluster import running_cluster, skip_unless_supported
from tests.integration.kubernetes.manual import IMAGE, RELEASED_IMAGE
from tests.releases import PREVIOUS_COMMIT
from tests.unit.documents import ROOT, page

__all__ = ["wheels"]

IMAGES_SH = Path(__file__).with_name("images.sh")


def build(*arguments):
    subprocess.run([IMAGES_SH, *arguments], check=True, umask=0o022)


def digest_of_image_files():
    allowed = [
        line[1:] for line in page("deploy/Dockerfile.dockerignore").split() if line[0] == "!"
    ]
    digest = hashlib.sha256()
    for path in map(ROOT.joinpath, ("deploy/Dockerfile", *allowed)):
        for file in sorted([path, *path.rglob("*")]):
            if file.is_file() and "__pycache__" not in file.parts:
                digest.update(bytes(file.relative_to(ROOT)) + file.read_bytes())
    return digest.hexdigest()


@pytest.fixture(scope="session")
def released_tree(tmp_path_factory):
    return export_release(PREVIOUS_COMMIT, tmp_path_factory.mktemp("released"))


@pytest.fixture(scope="session")
def images(request, released_tree):
    """The archives that every node imports."""
    skip_unless_supported()
    wheels = request.getfixturevalue("wheels")
    recipe = IMAGES_SH.read_text() + page("deploy/helm/values.yaml").partition("valkey/")[2][:20]
    base = cached("pod-base", recipe, lambda out: build("base", out))
    released = cached(
        "pod-released",
        recipe + PREVIOUS_COMMIT,
        lambda out: build("tallyring", out, base, wheels, released_tree, RELEASED_IMAGE),
    )

    def build_current(out):
        for outdated in CACHE.glob("pod-current-*"):
            shutil.rmtree(outdated)
        build("tallyring", out, base, wheels, ROOT, IMAGE)

    current = cached("pod-current", recipe + digest_of_image_files(), build_current)
    return [base / "pause.tar", base / "valkey.tar", *released.iterdir(), *current.iterdir()]


@pytest.fixture(scope="module")
def shared_cluster(images, tmp_path_factory):
    with running_cluster(tmp_path_factory.mktemp("shared") / "cluster", images) as running:
        running.add_nodes(a="a", b="b")
        yield running


@pytest.fixture
def cluster(shared_cluster, tmp_path):
    """Two nodes, `a` and `b`, in zones of the same names. The test must leave the nodes alone."""
    yield shared_cluster
    shared_cluster.save_diagnosis(tmp_path)
    shared_cluster.delete_namespaces()
