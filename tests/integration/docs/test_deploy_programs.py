"""The programs that will read the files of deploy/ accept them; skipped for those not installed."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from hashlib import sha256
from pathlib import Path

import pytest

from agent.service.tokens import read_tokens
from tests.unit.documents import ROOT, fences, page, sections

DEPLOY = ROOT / "deploy"
PATH = f"{os.environ['PATH']}:/usr/sbin:/sbin"
# The line that checks each file; {deploy} is the folder, {folder} an empty one.
CHECKS = {
    "Dockerfile": "hadolint {deploy}/Dockerfile",
    "compose.yaml": "docker-compose -f {deploy}/compose.yaml config --quiet",
    "prometheus.yml": "promtool check config --syntax-only {deploy}/prometheus.yml",
    "alerts.yml": "promtool test rules {deploy}/alerts_test.yml",
    "kubernetes": "kubectl kustomize {folder}",
    "tallyring.service": "systemd-analyze verify {folder}/tallyring.service",
    "tallyring-reader.service": "systemd-analyze verify {folder}/tallyring-reader.service",
    "nginx.conf": "nginx -t -e {folder}/error.log -c {folder}/nginx.conf",
    "Caddyfile": "caddy validate --adapter caddyfile --config {deploy}/Caddyfile",
}


def run(line: list[str], **environment: str) -> str:
    """The output of a program that has to succeed."""
    env = {**os.environ, "PATH": PATH, **environment}
    done = subprocess.run(line, env=env, text=True, capture_output=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


def prepare(folder: Path) -> None:
    """Make what the checks need: the page's kustomization, and paths that are there."""
    manual = sections(page("docs/operations/kubernetes.md"), 2)["Without Helm"]
    region = next(f.body for f in fences(manual) if f.info == "yaml")
    shutil.copytree(DEPLOY / "kubernetes", folder / "tallyring/deploy/kubernetes")
    (folder / "kustomization.yaml").write_text(region)
    for file in DEPLOY.glob("*.service"):
        unit = file.read_text()
        assert "/opt/tallyring/bin/tallyring " in unit
        unit = unit.replace("/opt/tallyring/bin/tallyring ", f"{sys.executable} ")
        (folder / file.name).write_text(unit)
    site = (DEPLOY / "nginx.conf").read_text().replace("/etc/ssl/", f"{folder}/")
    user = "user root root;" if os.geteuid() == 0 else ""
    whole = f"{user} pid {folder}/pid; events {{}} http {{\n{site}}}\n"
    (folder / "nginx.conf").write_text(whole)


def certify(folder: Path) -> None:
    """Make the certificate that the example for nginx names."""
    name = f"{folder}/eu.example.com"
    line = (
        f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=x -keyout {name}.key -out {name}.pem"
    )
    run(line.split())


@pytest.mark.parametrize("name", CHECKS)
def test_the_program_accepts_the_file(name: str, tmp_path: Path) -> None:
    line = CHECKS[name].format(deploy=DEPLOY, folder=tmp_path).split()
    if shutil.which(line[0], path=PATH) is None:
        pytest.skip(f"{line[0]} is not installed")
    prepare(tmp_path)
    if line[0] == "nginx":
        certify(tmp_path)
    output = run(line, HOME=str(tmp_path), VALKEY_PASSWORD="password")
    complaints = ("warn", ".service:")  # systemd ignores what it does not know
    assert not any(word in output.lower() for word in complaints), output
    if name == "kubernetes":
        assert "TALLYRING_AGENT_REGION: us" in output
        assert "image: registry.example.com/tallyring:0.11.0" in output


def test_secrets_are_made_once(tmp_path: Path) -> None:
    path = f"{Path(sys.executable).parent}:{PATH}"
    line = ["sh", str(DEPLOY / "secrets.sh"), str(tmp_path)]
    run(line, PATH=path)
    made = {file.name: file.read_text() for file in tmp_path.iterdir()}
    assert made["redis.password"].isalnum()  # it becomes part of a URL
    token_files = {"tokens.toml", "operator.token", "prometheus.token"}
    assert set(made) == {"ring.secret", "redis.password", *token_files}
    tokens = {token.sha256: token for token in read_tokens(tmp_path / "tokens.toml")}
    for name, scopes in {"operator": ["admin", "read", "write"], "prometheus": ["read"]}.items():
        token = tokens[sha256(made[f"{name}.token"].strip().encode()).hexdigest()]
        assert token.name == name
        assert sorted(token.scopes) == scopes
    assert (tmp_path / "ring.secret").stat().st_mode & 0o77 == 0
    run(line, PATH=path)
    assert made == {file.name: file.read_text() for file in tmp_path.iterdir()}
