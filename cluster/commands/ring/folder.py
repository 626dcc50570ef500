"""Writes a ring's folder: its credentials, and a subfolder to install on each machine.

A subfolder links to the credentials instead of copying them. Each therefore exists once, and
`token`, `tls init --renew` and `ring rotate-secret` change it for every machine.
"""

from __future__ import annotations

import json
import os
import re
import secrets
import shlex
import shutil
import tomllib
from contextlib import ExitStack, suppress
from dataclasses import replace
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple, TypeAlias
from urllib.parse import urlsplit

from agent.config import EMBEDDED, S3, Config, backup_location, check_url, load, parse
from agent.host.text_files import read_text
from cluster.commands.common.credential_files import replace_file
from cluster.commands.common.terminal import CommandError
from cluster.commands.operations.tls import LOOPBACK, issue_certificates
from cluster.commands.operations.token import new_token
from cluster.commands.ring.add_checks import check_files_exist
from cluster.commands.ring.joining import check_joining, toml_text
from cluster.commands.ring.template import NOT_INHERITED, Document

Files: TypeAlias = dict[str, bytes | Path]  # by relative path: the content, or a link's target

TEMPLATES = Path(__file__).parents[2] / "machine"
UNIT = "tallyring.service"
PORT = 7401
ADDRESS = re.compile(r"(?:https://)?(\[[0-9a-fA-F:]+\]|\w[\w.-]*)(?::([1-9][0-9]{0,4}))?/?")
SEEDS = re.compile(r"""^[ \t]*seeds\s*=\s*\[(?:"[^"]*"|'[^']*'|[^]"'])*\]""", re.MULTILINE)
HIDDEN_BY_UNIT = ("/home", "/root", "/run/user", "/tmp", "/var/tmp")  # noqa: S108
TOKENS = {
    "operator": ("read", "write", "admin"),
    "game": ("read", "write"),
    "match": ("read", "submit"),
    "deploy": ("admin",),
    "prometheus": ("read",),
}
AWS_KEYS = ("AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY")
AWS_SETTINGS = re.compile(r"AWS_((DEFAULT_)?REGION|ENDPOINT(_URL(_S3)?)?|REQUEST_CHECKSUM_\w+)")


class Machine(NamedTuple):
    """One region's machine. An IPv6 `host` has brackets; `aliases` go only in its certificate."""

    name: str
    host: str
    port: int
    aliases: list[str]

    @property
    def url(self) -> str:
        """The URL that the agent advertises."""
        return f"https://{self.host}:{self.port}"


def create_ring(
    folder: Path,
    regions: tuple[str, ...],
    *,
    ring_name: str,
    backup: str,
    aws_env: bool,
    shards: int,
    readers: int,
) -> str:
    """Write the folder and return the next steps. Raises CommandError or ConfigError."""
    machines = [_machine(region) for region in regions]
    seeds = [machine.url for machine in machines]
    if len(set(seeds)) < len(seeds):
        raise CommandError("HOST: two regions have the same address", "give each its own machine")
    if os.path.lexists(folder / "ring.secret"):
        raise CommandError(
            f"{folder} already has a ring", "extend it with 'ring add', or choose another --dir"
        )
    backup_location("--backup", backup, folder)
    shared: Document = {
        "agent": {"data_dir": "/var/lib/tallyring/data"},
        "ring": {"name": ring_name, "secret_file": "ring.secret", "shards": shards, "seeds": seeds},
        "redis": {"url": EMBEDDED, "maxmemory": "80%"},
        "auth": {"tokens_file": "tokens.toml"},
        "tls": {"ca_file": "ca.pem"},
        "backup": {"to": backup, "continuous": True},
    }
    tokens = {name: new_token(name, scopes) for name, scopes in TOKENS.items()}
    files: Files = {f"{name}.token": f"{token}\n".encode() for name, (token, _) in tokens.items()}
    files["tokens.toml"] = "".join(entry for _, entry in tokens.values()).encode()
    files["ring.secret"] = f"{secrets.token_hex(32)}\n".encode()
    files["backup.env"] = _aws_variables(backup) if aws_env else b""
    files |= _certificates(folder, machines)
    configs = [_plan_machine(files, folder, machine, shared, readers) for machine in machines]
    _write(folder, files, {})
    return _next_steps(folder, configs)


def add_region(
    folder: Path,
    region: str,
    *,
    like: Path | None,
    redis: str | None,
    readers: int | None,
    dry_run: bool,
) -> dict[str, Any]:
    """Add a machine's folder, and its URL to the others' seeds. Returns the `--json` document."""
    machine = _machine(region)
    others = _configs_in(folder)
    if not others:
        raise CommandError(
            f"--dir: {folder} has no machine's folder",
            "pass the folder that 'ring init' wrote; for any other ring, use --like without --dir",
        )
    like = like or next(iter(others))
    template = load(like, {})
    check_files_exist(template)
    if redis is None and template.redis.url != EMBEDDED:
        raise CommandError(f"--redis is required, because {template.name} uses an external Redis")
    shared: Document = {
        section: {key: own[key] for key in own if key not in NOT_INHERITED.get(section, ())}
        for section, own in tomllib.loads(read_text(like)).items()
    }
    shared["agent"]["data_dir"] = str(template.agent.data_dir)
    shared["ring"]["seeds"] = [*dict.fromkeys([*template.ring.seeds, machine.url])]
    shared.setdefault("redis", {})["url"] = redis or EMBEDDED
    if (folder / machine.name / "agent.toml") in others:
        raise CommandError(
            f"{folder / machine.name} already exists",
            "choose another name; to redo a region that never started, delete this folder, its .pem"
            " and .key, and its URL in the others' ring.seeds",
        )
    files = _certificates(folder, [machine])
    config = _plan_machine(files, folder, machine, shared, readers)
    try:
        _, report = check_joining(replace(config, tls=template.tls), template.advertise)
    except CommandError as error:
        if error.message.startswith(template.advertise):
            hint = f"{template.name} must be running with the secret and settings in {folder}"
            raise CommandError(error.message, f"{hint}; --like selects another region") from None
        raise
    edits = {file: _with_seed(file, other, machine.url) for file, other in others.items()}
    if not dry_run:
        _write(folder, files, edits)
    names = ", ".join(other.name for other in others.values())
    seeds = (
        f"\n\nAdded it to the seeds of {names}. Install those folders again; none needs a restart."
    )
    return report | {
        "config": str(folder / machine.name / "agent.toml"),
        "dry_run": dry_run,
        "files": [str(folder / name) for name in files],
        "warnings": [],
        "start": _next_steps(folder, [config]) + seeds,
    }


def refresh_folders(folder: Path) -> list[Path]:
    """Give each machine this version's installer and unit. Returns the files that changed.

    A unit may have been edited, so each that is replaced is kept as a numbered copy.
    """
    configs = _configs_in(folder)
    if not configs:
        raise CommandError(
            f"--dir: {folder} has no machine's folder", "pass the folder that 'ring init' wrote"
        )
    new: Files = {}
    edits: dict[Path, bytes] = {}
    for config_file, config in configs.items():
        for name, content in _generated_files(config.backup.to or None).items():
            path = config_file.with_name(name)
            if not path.exists():
                new[str(path.relative_to(folder))] = content
            elif path.read_bytes() != content:
                edits[path] = content
    changed = [*edits, *(folder / name for name in new)]
    for unit in (path for path in edits if path.name == UNIT):
        copies = (unit.with_name(f"{UNIT}.old-{number}") for number in count(1))
        copy = next(path for path in copies if not path.exists())
        new[str(copy.relative_to(folder))] = unit.read_bytes()
    _write(folder, new, edits)
    return changed


def _configs_in(folder: Path) -> dict[Path, Config]:
    return {file: load(file, {}) for file in sorted(folder.glob("*/agent.toml"))}


def _machine(region: str) -> Machine:
    name, _, hosts = region.partition("=")
    address, *aliases = hosts.split(",")
    if not (match := ADDRESS.fullmatch(address)) or "=" in hosts or "" in aliases:
        raise CommandError(
            f"expected NAME=HOST or NAME=HOST:PORT, got {region!r}",
            "for example eu=eu.example.com, eu=10.0.0.7:7401 or eu=[fd00::7], separated by spaces",
        )
    machine = Machine(name, match[1].lower(), int(match[2] or PORT), aliases)
    if not 1024 <= machine.port < 2**16:  # the unit cannot bind a privileged port
        raise CommandError(f"{name}: port {machine.port} is outside 1024..65535")
    check_url(name, machine.url)
    return machine


def _aws_variables(backup: str) -> bytes:
    """The content of the unit's EnvironmentFile."""
    names = [name for name in os.environ if name in AWS_KEYS or AWS_SETTINGS.fullmatch(name)]
    values = {name: os.environ[name] for name in sorted(names) if os.environ[name]}
    if not backup.startswith(S3):
        raise CommandError("--aws-env: --backup is not an s3:// URL")
    if os.environ.get("AWS_SESSION_TOKEN"):
        raise CommandError("--aws-env: AWS_SESSION_TOKEN is set, so these credentials would expire")
    if not values or len(values.keys() & AWS_KEYS) == 1:
        raise CommandError(
            f"--aws-env: export both {' and '.join(AWS_KEYS)}",
            "for machines with an instance role, export only AWS_REGION",
        )
    for name, value in values.items():
        if "'" in value or not value.isprintable():
            raise CommandError(f"--aws-env: {name} contains a quote or a control character")
    return "".join(f"{name}='{value}'\n" for name, value in values.items()).encode()


def _certificates(folder: Path, machines: list[Machine]) -> Files:
    agents = tuple(",".join([f"{each.name}={each.host}", *each.aliases]) for each in machines)
    files: Files = {}
    # `_write` rejects existing files, without suggesting --renew.
    for name, pair in issue_certificates(agents, folder, renew=True)[1].items():
        files |= {f"{name}.pem": pair.certificate_pem, f"{name}.key": pair.key_pem}
    return files


def _plan_machine(
    files: Files, folder: Path, machine: Machine, shared: Document, readers: int | None
) -> Config:
    """Add a machine's subfolder to `files`, and return its validated configuration."""
    name, host = machine.name, machine.host
    if host.strip("[]") not in LOOPBACK:
        host = "[::]" if ":" in host else "0.0.0.0"  # noqa: S104 -- with TLS and tokens
    own: Document = {
        "agent": {"region": name, "listen": f"{host}:{machine.port}"},
        "ring": {"advertise": machine.url},
        "tls": {"cert_file": f"{name}.pem", "key_file": f"{name}.key"},
    }
    document = {part: own.get(part, {}) | shared.get(part, {}) for part in shared | own}
    if readers:
        document["agent"]["readers"], document["redis"]["details"] = readers, True
    elif readers == 0:
        document["agent"].pop("readers", None)
    config = parse(document, folder, {})
    files[f"{name}/agent.toml"] = toml_text(document).encode()
    for file, content in _generated_files(document.get("backup", {}).get("to")).items():
        files[f"{name}/{file}"] = content
    for link in ("ring.secret", "tokens.toml", "backup.env", "ca.pem", *own["tls"].values()):
        files[f"{name}/{link}"] = Path("..", link)
    return config


def _generated_files(backup: str | None) -> dict[str, bytes]:
    """The files of a machine's subfolder that depend on this version, by name."""
    installer = (TEMPLATES / "install.sh").read_bytes()
    return {"install.sh": installer, UNIT: _unit(backup).encode()}


def _unit(backup: str | None) -> str:
    unit = (TEMPLATES / UNIT).read_text()
    if backup is None or backup.startswith(S3):
        return unit
    is_plain = re.fullmatch(r"(/[\w-][\w.-]*)+/?", backup, re.ASCII)
    if not is_plain or any(map(Path(backup).is_relative_to, HIDDEN_BY_UNIT)):
        raise CommandError(
            f"--backup: the service cannot write to {backup!r}",
            "use s3://BUCKET/PREFIX, or an absolute path of A-Z a-z 0-9 . _ - outside"
            f" {', '.join(HIDDEN_BY_UNIT)}",
        )
    # Only the machine knows its mounts, so install.sh derives the sandbox's exception from this.
    setting = f"# install.sh makes this folder writable.\nX-BackupFolder={backup}\n"
    return unit.replace("[Service]\n", f"[Service]\n{setting}")


def _with_seed(file: Path, config: Config, url: str) -> bytes:
    """The file with one more seed, and with its comments."""
    seeds = json.dumps([*dict.fromkeys([*config.ring.seeds, url])])
    text = SEEDS.sub(lambda _: f"seeds = {seeds}", read_text(file))
    with suppress(tomllib.TOMLDecodeError):
        if url in tomllib.loads(text)["ring"].get("seeds", ()):
            return text.encode()
    raise CommandError(f"cannot update ring.seeds in {file}", f"add {url} to it, and try again")


def _write(folder: Path, files: Files, edits: dict[Path, bytes]) -> None:
    """Create `files`, none of which may exist, and apply `edits`. A failure undoes all of it."""
    path = folder
    try:
        with ExitStack() as undo:
            for name, content in files.items():
                path = folder / name
                for parent in reversed(path.parents):
                    if not parent.exists():
                        parent.mkdir(0o700)
                        undo.callback(shutil.rmtree, parent)
                if isinstance(content, Path):
                    path.symlink_to(content)
                    undo.callback(path.unlink)
                else:
                    path.touch(0o600, exist_ok=False)
                    undo.callback(path.unlink)
                    path.write_bytes(content)
            for path, content in edits.items():
                previous = path.read_bytes()
                replace_file(path, content, 0o600)
                undo.callback(replace_file, path, previous, 0o600)
            undo.pop_all()
    except OSError as error:
        raise CommandError(
            f"cannot write {path}: {error.strerror}", "nothing was changed"
        ) from None


def _next_steps(folder: Path, configs: list[Config]) -> str:
    ring = shlex.quote(str(folder.absolute()))
    lines = ["Install Tallyring in /opt/tallyring on each new machine, then run:\n"]
    for config in configs:
        url = urlsplit(config.advertise)
        lines.append(f"  scp -r {ring}/{config.name} {url.netloc.rpartition(':')[0]}:")
        lines.append(f"  ssh -t {url.hostname} sudo sh {config.name}/install.sh")
    lines += [
        f'  export TALLYRING_TOKEN="$(cat {ring}/operator.token)" TALLYRING_CA_FILE={ring}/ca.pem',
        f"  tallyring status {' '.join(f'--url {config.advertise}' for config in configs)}",
        f"\nGame servers need a token, ca.pem and {', '.join(map(_client_url, configs))}",
    ]
    return "\n".join(lines)


def _client_url(config: Config) -> str:
    listen = config.readers_listen if config.agent.readers else config.agent.listen
    return f"{config.advertise.rpartition(':')[0]}:{listen.rpartition(':')[2]}"
