"""Renders the Helm chart. Run as a module, it regenerates deploy/kubernetes."""

import os
import re
import shutil
import subprocess

import pytest
import yaml

from tests.unit.documents import ROOT

CHART = ROOT / "deploy/helm"
GENERATED = "# Generated from deploy/helm by `make kubernetes`. Do not edit.\n"
KUSTOMIZATION = """\
# One region: two agents and their Valkey. Set your image and values in one overlay per region;
# see docs/operations/deploy.md.
resources: [agents.yaml, valkey.yaml]
configMapGenerator:
  - name: tallyring
    literals:
"""


def needs(*programs):
    missing = [program for program in programs if shutil.which(program) is None]
    return pytest.mark.skipif(bool(missing), reason=f"not installed: {', '.join(missing)}")


def template(*options, values=""):
    """Run `helm template`, which contacts no cluster, with `values` as the last values file."""
    line = [
        "helm",
        "template",
        "tallyring",
        CHART,
        "--namespace=default",
        *options,
        "--values",
        "-",
    ]
    environment = {**os.environ, "KUBECONFIG": os.devnull}
    return subprocess.run(
        line, input=values, env=environment, text=True, capture_output=True, check=False
    )


def generated_files():
    """The content of each file in deploy/kubernetes."""

    def render(name):
        values = CHART / "kubernetes-values.yaml"
        result = template("--values", values, "--show-only", f"templates/{name}")
        assert result.returncode == 0, result.stderr
        # Kustomize restarts the pods by renaming the ConfigMap, and needs no checksum.
        text = re.sub(
            r"^(# Source: .*|.*checksum/settings.*|)\n", "", result.stdout, flags=re.MULTILINE
        )
        return text.removeprefix("---\n")

    settings = yaml.safe_load(render("settings.yaml"))["data"]
    literals = "".join(f"      - {name}={value}\n" for name, value in settings.items())
    files = {name: render(name) for name in ("agents.yaml", "valkey.yaml")}
    files["kustomization.yaml"] = KUSTOMIZATION + literals
    return {name: GENERATED + text for name, text in files.items()}


if __name__ == "__main__":
    for file, content in generated_files().items():
        (ROOT / "deploy/kubernetes" / file).write_text(content)
