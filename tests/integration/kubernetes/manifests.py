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
# see docs/operations/kubernetes.md.
resources: [agents.yaml, valkey.yaml]
configMapGenerator:
  - name: tallyring
    literals:
"""
READERS_COMPONENT = """\
# Adds readers, and keeps details in Redis. List it under `components` in an overlay.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources: [readers.yaml]
configMapGenerator:
  - name: tallyring
    behavior: merge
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

    def render(name, *options):
        values = CHART / "kubernetes-values.yaml"
        result = template("--values", values, "--show-only", f"templates/{name}", *options)
        assert result.returncode == 0, result.stderr
        text = re.sub(r"^(# Source: .*|)\n", "", result.stdout, flags=re.MULTILINE)
        return text.removeprefix("---\n")

    def literals(*options):
        settings = yaml.safe_load(render("settings.yaml", *options))["data"]
        # An overlay may choose any namespace.
        return [f"      - {k}={v.replace('.default.svc', '')}\n" for k, v in settings.items()]

    base, readers = literals(), "--set=readers.enabled=true,redis.details=true"
    added = (line for line in literals(readers) if line not in base)
    files = {name: render(name) for name in ("agents.yaml", "valkey.yaml")} | {
        "kustomization.yaml": KUSTOMIZATION + "".join(base),
        "readers/readers.yaml": render("readers.yaml", readers),
        "readers/kustomization.yaml": READERS_COMPONENT + "".join(added),
    }
    return {name: GENERATED + text for name, text in files.items()}


if __name__ == "__main__":
    for file, content in generated_files().items():
        (ROOT / "deploy/kubernetes" / file).write_text(content)
