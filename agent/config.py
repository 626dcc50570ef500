"""An agent's configuration: a TOML file, every setting also as TALLYRING_SECTION_FIELD.

docs/reference/configuration.md says what each setting means, and which way to turn it.
"""

from __future__ import annotations

import os
import re
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, fields, replace
from datetime import datetime
from functools import cache, partial
from itertools import chain
from pathlib import Path
from sys import float_info
from typing import Annotated, Any, Literal, TypeVar, get_args, get_origin, get_type_hints
from urllib.parse import urlsplit

import msgspec
from msgspec import Meta

from agent.config_variables import check_variables, variable_of
from agent.data_dir import LEGACY_DATA_DIR, default_data_dir, read_record
from agent.durations import parse_duration
from agent.entry import time_ms
from agent.errors import ConfigError, Malformed, Refused
from agent.host.text_files import TextFileError, parse_toml, read_text
from agent.limits import AGENT_NAME_BYTES_MAX, TIME_MS_MAX

NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9._-]*")
EMBEDDED = "embedded"
LATEST = "latest"
EVERY_ADDRESS = ("0.0.0.0", "::", "0", "::0")  # noqa: S104 -- compared, never bound
ORIGIN = re.compile(
    r"(?P<scheme>https?)://([a-z0-9-]+(\.[a-z0-9-]+)*|\[[0-9a-f:]+\])(:(?P<port>[1-9]\d{0,4}))?"
)
SHARDS = (1, 2, 4, 8, 16, 32, 64)
READERS_MAX = 256
READERS_PORT_OFFSET = 100  # from agent.listen, beyond the ports of all shards
RUN = re.compile(r"(\d{1,2}(-\d{1,2})?(,\d{1,2}(-\d{1,2})?)*)?", re.ASCII)
REDIS_SCHEMES = (
    *("unix", "redis", "rediss"),
    *(f"{scheme}+{kind}" for scheme in ("redis", "rediss") for kind in ("sentinel", "cluster")),
)
MEMORY_UNITS = {"mb": 2**20, "gb": 2**30}
S3 = "s3://"
S3_URL = re.compile(r"s3://[a-z0-9][a-z0-9.-]*(/[A-Za-z0-9_=-][A-Za-z0-9._=-]*)*/?")
DEFAULT_PORTS = {"http": "80", "https": "443"}
Section = TypeVar("Section")

# An error message quotes the description after the word "expected".
PositiveInt = Annotated[int, Meta(gt=0, description="a positive integer")]
NonNegativeInt = Annotated[int, Meta(ge=0, description="0 or a positive integer")]
PositiveFloat = Annotated[float, Meta(gt=0, le=float_info.max, description="a positive number")]
NonNegativeFloat = Annotated[
    float, Meta(ge=0, le=float_info.max, description="0 or a positive number")
]
Port = Annotated[int, Meta(ge=0, le=65535, description="a port from 0 to 65535")]
Readers = Annotated[int, Meta(ge=0, le=READERS_MAX, description=f"0 to {READERS_MAX}")]
Memory = Annotated[
    str,
    Meta(
        pattern=r"(?ai)^([1-9]\d{0,8}[mg]b|[1-9]\d?%|100%)?\Z",
        description="a size or a share, such as '512mb', '4gb' or '80%'",
    ),
]


@dataclass(frozen=True, slots=True)
class AgentSection:
    """[agent]: the name, region and address of this agent, and its data folder."""

    region: str
    name: str = ""
    listen: str = "127.0.0.1:7401"
    data_dir: Path = LEGACY_DATA_DIR  # `parse` replaces it with `default_data_dir`
    clock: Literal["system", "manual"] = "system"
    clock_shift_ms: int = 0
    disk_free_min_bytes: int = 64 * 2**20
    facts_max: PositiveInt = 50_000_000
    log_level: Literal["debug", "info", "warning", "error"] = "info"
    run: str = ""
    listen_base: bool = False
    readers: Readers = 0
    readers_listen: str = ""
    rejoin: bool = False


@dataclass(frozen=True, slots=True)
class RingSection:
    """[ring]: which ring, and how its agents find and trust each other."""

    name: str
    secret_file: Path
    advertise: str = ""
    seeds: tuple[str, ...] = ()
    shards: int = 1
    machines: tuple[str, ...] = ()
    confirm_s: PositiveFloat = 3.0


@dataclass(frozen=True, slots=True)
class RedisSection:
    """[redis]: the region's rank store."""

    url: str = EMBEDDED
    read: Literal["primary", "replica"] = "primary"
    details: bool = False
    port: Port = 0
    maxmemory: Memory = ""
    timeout_s: PositiveFloat = 5.0


@dataclass(frozen=True, slots=True)
class GossipSection:
    """[gossip]: how often and how much agents exchange. Defaults fit links between continents."""

    interval_s: PositiveFloat = 1.0
    poke_s: PositiveFloat = 0.05
    chunk_rows_max: PositiveInt = 2_000
    chunk_bytes_max: PositiveInt = 256 * 1024
    exchange_budget_s: PositiveFloat = 2.0
    connect_timeout_s: PositiveFloat = 3.0
    request_timeout_s: PositiveFloat = 10.0
    backoff_max_s: PositiveFloat = 30.0
    fanout_all_max: PositiveInt = 8
    in_flight_max: PositiveInt = 8
    replicated_s: PositiveFloat = 5.0
    snapshot_cells_min: PositiveInt = 20_000
    source_address: str = ""


@dataclass(frozen=True, slots=True)
class ProjectionSection:
    """[projection]: how Redis is kept up to date."""

    batch_members_max: PositiveInt = 500
    interval_s: PositiveFloat = 0.02
    check_s: PositiveFloat = 1.0
    lease_s: PositiveFloat = 4.0
    sliding_s: PositiveFloat = 60.0
    trend_s: PositiveFloat = 5.0
    patrol_s: PositiveFloat = 60.0
    scan_s: PositiveFloat = 86_400.0


@dataclass(frozen=True, slots=True)
class RepairSection:
    """[repair]: how often cells are checked for damage (docs/operations/runbook.md)."""

    cells_per_s: PositiveFloat = 1_000.0
    fast_cells_per_s: PositiveFloat = 20_000.0
    rest_s: PositiveFloat = 60.0
    recount_s: PositiveFloat = 86_400.0


@dataclass(frozen=True, slots=True)
class KeepingSection:
    """[keeping]: garbage collection (docs/operations/runbook.md)."""

    interval_s: PositiveFloat = 1.0
    clock_settle_s: PositiveFloat = 600.0
    rewrite_every_s: NonNegativeFloat = 0.0


@dataclass(frozen=True, slots=True)
class AuthSection:
    """[auth]: who may call the public routes."""

    tokens_file: Path | None = None


@dataclass(frozen=True, slots=True)
class ApiSection:
    """[api]: the public routes."""

    origins: tuple[str, ...] = ()
    late_ms_max: NonNegativeInt = 400
    rank_wait_s: PositiveFloat = 0.5
    after_wait_s: PositiveFloat = 2.0
    shard_read_s: PositiveFloat = 1.0
    cache_top_pages: bool = True
    player_reads_per_s: NonNegativeInt = 0
    ranks: Literal["exact", "estimated"] = "exact"


@dataclass(frozen=True, slots=True)
class TlsSection:
    """[tls]: encryption for clients and peers."""

    cert_file: Path | None = None
    key_file: Path | None = None
    ca_file: Path | None = None
    mutual: bool = False
    allow_plaintext: bool = False


@dataclass(frozen=True, slots=True)
class BackupSection:
    """[backup]: scheduled backups (docs/operations/backups.md)."""

    to: str = ""
    every: str = "15m"
    keep: str = "14d"
    restore: str = LATEST
    continuous: bool = False
    upload_every: str = "10s"
    full_every: str = "1d"
    pending_bytes_max: PositiveInt = 64 * 2**20

    @property
    def restores_at_startup(self) -> bool:
        """Whether an agent without a database looks for a backup."""
        return bool(self.to and self.restore)

    @property
    def every_ms(self) -> int:
        """The interval between backups that are not continuous."""
        return parse_duration(self.every, "backup.every")

    @property
    def upload_every_ms(self) -> int:
        """The interval between the uploads of a continuous backup."""
        return parse_duration(self.upload_every, "backup.upload_every")

    @property
    def copy_every_ms(self) -> int:
        """The interval between full copies."""
        if self.continuous:
            return parse_duration(self.full_every, "backup.full_every")
        return self.every_ms

    @property
    def keep_ms(self) -> int:
        """The age at which a backup is deleted."""
        return parse_duration(self.keep, "backup.keep")


@dataclass(frozen=True, slots=True)
class ArchiveSection:
    """[archive]: the archive of results (docs/guides/corrections.md)."""

    enabled: bool = False
    every: str = "1m"
    keep: str = "90d"
    spool_bytes_max: PositiveInt = 2**30

    @property
    def every_ms(self) -> int:
        """The pause between uploads."""
        return parse_duration(self.every, "archive.every")

    @property
    def keep_ms(self) -> int:
        """The age at which a result is deleted."""
        return parse_duration(self.keep, "archive.keep")


@dataclass(frozen=True, slots=True)
class Config:
    """One agent's whole configuration."""

    agent: AgentSection
    ring: RingSection
    redis: RedisSection = field(default_factory=RedisSection)
    gossip: GossipSection = field(default_factory=GossipSection)
    projection: ProjectionSection = field(default_factory=ProjectionSection)
    repair: RepairSection = field(default_factory=RepairSection)
    keeping: KeepingSection = field(default_factory=KeepingSection)
    auth: AuthSection = field(default_factory=AuthSection)
    api: ApiSection = field(default_factory=ApiSection)
    tls: TlsSection = field(default_factory=TlsSection)
    backup: BackupSection = field(default_factory=BackupSection)
    archive: ArchiveSection = field(default_factory=ArchiveSection)

    @property
    def name(self) -> str:
        """The agent's name in the ring."""
        return self.agent.name or self.agent.region

    @property
    def listen(self) -> tuple[str, int]:
        """Host and port of the HTTP server."""
        return parse_listen("agent.listen", self.agent.listen)

    @property
    def readers_listen(self) -> str:
        """The HOST:PORT that the processes of `agent.readers` share."""
        host = self.agent.listen.rpartition(":")[0]
        return self.agent.readers_listen or f"{host}:{self.listen[1] + READERS_PORT_OFFSET}"

    @property
    def advertise(self) -> str:
        """The URL under which peers reach this agent, without a trailing slash."""
        scheme = "https" if self.tls.cert_file else "http"
        return (self.ring.advertise or f"{scheme}://{self.agent.listen}").rstrip("/")

    @property
    def agent_urls(self) -> list[tuple[str, str]]:
        """The URLs of this agent and of others, each after the name of its setting."""
        return [
            ("ring.advertise", self.advertise),
            *((f"ring.seeds[{i}]", url) for i, url in enumerate(self.ring.seeds)),
            *((f"ring.machines[{i}]", url) for i, url in enumerate(self.ring.machines)),
        ]

    @property
    def advertises_wildcard(self) -> bool:
        """Whether `advertise` is a wildcard address, which peers on other hosts cannot reach."""
        return urlsplit(self.advertise).hostname in EVERY_ADDRESS

    @property
    def warnings(self) -> tuple[tuple[str, str], ...]:
        """Warnings to log at startup, as (event, detail)."""
        if self.agent.data_dir is not LEGACY_DATA_DIR:
            return ()
        detail = (
            f"agent.data_dir is not set; using the database in {LEGACY_DATA_DIR.absolute()}."
            " Set agent.data_dir to this path, or the agent will not find its data when started"
            " from another directory"
        )
        return (("legacy_data_dir", detail),)

    @property
    def served(self) -> Sequence[int]:
        """The shards that this machine runs; of the configuration of one process, that shard."""
        return sorted({*chain(*_ranges(self.agent.run))}) or range(self.ring.shards)


# Resolving the hints takes two thirds of a parse.
_type_hints: Callable[[type], dict[str, Any]] = cache(partial(get_type_hints, include_extras=True))


def load(path: Path, environ: Mapping[str, str] = os.environ) -> Config:
    """Read a configuration file, with the environment on top; ConfigError names the field.

    An agent that has rejoined gets the name that its data directory records.
    """
    try:
        document = parse_toml(read_text(path), str(path))
    except TextFileError as error:
        raise ConfigError("--config", str(error)) from error
    config = parse(document, path.parent, environ)
    with suppress(OSError):  # commands may run as a user who cannot read the data directory
        record = read_record(config.agent.data_dir)
        if record is not None and record.configured == config.name:
            return with_name(config, record.name)
    return config


def with_name(config: Config, name: str) -> Config:
    """The same configuration with another agent name."""
    return replace(config, agent=replace(config.agent, name=name))


def parse(document: Mapping[str, Any], folder: Path, environ: Mapping[str, str]) -> Config:
    """A validated configuration from its document and the environment."""
    sections = _type_hints(Config)
    for name in document:
        if name not in sections:
            raise ConfigError(
                name, "unknown section", hint=f"valid sections: {', '.join(sections)}"
            )
    settings = [f"{name}.{key}" for name, cls in sections.items() for key in _type_hints(cls)]
    check_variables(environ, settings)
    read = {name: _section(name, cls, document, folder, environ) for name, cls in sections.items()}
    config = Config(**read)
    _check(config)
    if config.agent.data_dir is LEGACY_DATA_DIR:
        data_dir = default_data_dir(folder, config.ring.name, config.name)
        config = replace(config, agent=replace(config.agent, data_dir=data_dir))
    if config.backup.to:
        to = backup_location("backup.to", config.backup.to, folder)
        config = replace(config, backup=replace(config.backup, to=to))
    return config


def _section(
    name: str,
    cls: type[Section],
    document: Mapping[str, Any],
    folder: Path,
    environ: Mapping[str, str],
) -> Section:
    given = document.get(name, {})
    if not isinstance(given, dict):
        raise ConfigError(name, "must be a section, not a value")
    hints = _type_hints(cls)
    for key in given:
        if key not in hints:
            raise ConfigError(
                f"{name}.{key}", "unknown setting", hint=f"valid settings: {', '.join(hints)}"
            )
    values = {}
    for key, hint in hints.items():
        field = f"{name}.{key}"
        variable = variable_of(field)
        if variable in environ:
            values[key] = _converted(field, environ[variable], hint, folder, from_text=True)
        elif key in given:
            values[key] = _converted(field, given[key], hint, folder, from_text=False)
    for required in fields(cls):  # type: ignore[arg-type]  # every section is a dataclass
        no_default = required.default is required.default_factory
        if no_default and required.name not in values:
            raise ConfigError(f"{name}.{required.name}", "required setting is missing")
    return cls(**values)


def _converted(field_name: str, value: Any, hint: Any, folder: Path, *, from_text: bool) -> Any:
    def path(_kind: type, text: Any) -> Path:
        if not text or not isinstance(text, str) or "\0" in text:
            raise ValueError("expected a path")
        os.fsencode(text)  # a ValueError if the locale cannot represent the path
        return folder / Path(text).expanduser()

    kind = get_args(hint)[0] if get_origin(hint) is Annotated else hint
    try:
        if from_text and kind in (int, float):
            value = kind(value)
        elif from_text and hint is bool:
            value = msgspec.convert(value, bool, strict=False)
        elif from_text and hint == tuple[str, ...]:
            value = [item.strip() for item in value.split(",") if item.strip()]
        elif hint is str and isinstance(value, datetime):  # unquoted in TOML
            value = value.isoformat()
        return msgspec.convert(value, hint, dec_hook=path)
    except (ValueError, RuntimeError) as error:  # RuntimeError: ~user does not exist
        shown = "" if field_name in ("redis.url", "backup.to") else f" {value!r}"  # a password
        raise ConfigError(field_name, f"invalid value{shown}: {_expected(hint) or error}") from None


def _expected(hint: Any) -> str:
    """The values that a constrained type allows; empty for any other type."""
    if get_origin(hint) is Literal:
        return f"expected one of {', '.join(map(repr, get_args(hint)))}"
    if get_origin(hint) is Annotated:
        return f"expected {get_args(hint)[1].description}"
    return ""


def _check(config: Config) -> None:
    for field_name, name in (
        ("agent.region", config.agent.region),
        ("agent.name", config.name),
        ("ring.name", config.ring.name),
    ):
        if not NAME.fullmatch(name) or len(name) > AGENT_NAME_BYTES_MAX:
            raise ConfigError(
                field_name,
                f"invalid name {name!r}: use 1 to {AGENT_NAME_BYTES_MAX} characters from A-Z a-z"
                " 0-9 . _ -, starting with a letter or digit",
            )
    parse_listen("agent.listen", config.agent.listen)
    for field_name, url in config.agent_urls:
        check_url(field_name, url, wildcard=field_name == "ring.advertise")
    redis = config.redis.url
    if redis != EMBEDDED and redis.partition(":")[0] not in REDIS_SCHEMES:
        # Its value is not shown: a URL of Redis holds a password.
        raise ConfigError(
            "redis.url",
            "must be 'embedded' or a redis://, rediss:// or unix:// URL",
            hint="use redis+sentinel:// for Sentinel and redis+cluster:// for Redis Cluster",
        )
    _check_origins(config)
    _check_shards(config)
    _check_readers(config)
    _check_tls(config)
    _check_backup(config.backup, config.archive)


def parse_listen(field_name: str, text: str) -> tuple[str, int]:
    """The host and port in HOST:PORT; ConfigError names the field."""
    host, _, port = text.rpartition(":")
    if not host or not port.isdecimal() or int(port) >= 2**16:
        raise ConfigError(field_name, f"expected HOST:PORT, got {text!r}")
    return host.strip("[]"), int(port)


def _ranges(run: str) -> list[range]:
    """The shards in a text like "0,2-3"; none where it is empty."""
    ends = (part.partition("-") for part in run.split(",") if part)
    return [range(int(first), int(last or first) + 1) for first, _, last in ends]


def _check_shards(config: Config) -> None:
    shards = config.ring.shards
    if shards not in SHARDS:
        raise ConfigError(
            "ring.shards", f"expected one of {', '.join(map(str, SHARDS))}, got {shards}"
        )
    known = RUN.fullmatch(config.agent.run) is not None and all(_ranges(config.agent.run))
    if not known or config.served[-1] >= shards:
        raise ConfigError(
            "agent.run",
            f"expected shard numbers from 0 to {shards - 1}, got {config.agent.run!r}",
            hint='for example "0-3" or "0,2-3"; omit it to run all shards',
        )
    if config.listen[1] + config.served[-1] >= 2**16:
        raise ConfigError("agent.listen", f"the ports of {shards} shards would exceed 65535")
    if shards > 1 and not config.listen[1]:
        raise ConfigError(
            "agent.listen", "port 0 cannot be used with shards, which listen on consecutive ports"
        )


def _check_readers(config: Config) -> None:
    if not config.agent.readers:
        return
    if not (first := config.listen[1]):
        raise ConfigError("agent.listen", "port 0 cannot be used with agent.readers")
    _, port = parse_listen("agent.readers_listen", config.readers_listen)
    if not port or first <= port < first + config.ring.shards:
        raise ConfigError(
            "agent.readers_listen",
            f"expected a fixed port other than those of the agent and its shards, got {port}",
            hint=f"omit it to use port {first + READERS_PORT_OFFSET}",
        )


def _check_tls(config: Config) -> None:
    tls = config.tls
    for setting, required in (
        ("cert_file", "key_file"),
        ("key_file", "cert_file"),
        ("mutual", "cert_file"),
        ("mutual", "ca_file"),
    ):
        if getattr(tls, setting) and not getattr(tls, required):
            raise ConfigError(f"tls.{required}", f"required when tls.{setting} is set")
    if tls.cert_file and (tls.mutual or not tls.allow_plaintext):
        for field_name, url in (
            ("ring.advertise", config.advertise),
            *((f"ring.machines[{i}]", url) for i, url in enumerate(config.ring.machines)),
        ):
            if urlsplit(url).scheme != "https":
                raise ConfigError(
                    field_name,
                    f"{url} must be an https:// URL, because this agent requires TLS",
                    hint="while switching to TLS, set tls.allow_plaintext and leave tls.mutual off",
                )


def _check_backup(backup: BackupSection, archive: ArchiveSection) -> None:
    for name, text in (
        ("backup.every", backup.every),
        ("backup.keep", backup.keep),
        ("backup.upload_every", backup.upload_every),
        ("backup.full_every", backup.full_every),
        ("archive.every", archive.every),
        ("archive.keep", archive.keep),
    ):
        with suppress(Malformed):
            if parse_duration(text, name):
                continue
        raise ConfigError(
            name,
            f"expected a duration of at least 1s, got {text!r}",
            hint="for example 90s, 15m, 36h or 14d",
        )
    if backup.keep_ms < backup.copy_every_ms:
        least = (
            f"full_every ({backup.full_every})" if backup.continuous else f"every ({backup.every})"
        )
        raise ConfigError("backup.keep", f"must be at least backup.{least}, got {backup.keep}")
    if backup.continuous and not backup.to:
        raise ConfigError("backup.to", "required when backup.continuous is set")
    if archive.enabled and not backup.to:
        raise ConfigError("backup.to", "required when archive.enabled is set")
    if backup.restore not in ("", LATEST):
        if not backup.to:
            raise ConfigError("backup.to", "required when backup.restore is a time")
        try:
            time_ms(backup.restore, TIME_MS_MAX)
        except Refused:
            raise ConfigError(
                "backup.restore",
                f"expected 'latest' or a time such as 2026-11-30T14:05:00Z, got {backup.restore!r}",
            ) from None


def backup_location(field_name: str, text: str, folder: Path) -> str:
    """A valid S3 URL, or an absolute path. The error omits the text, which may have a password."""
    if S3_URL.fullmatch(text):
        return text.rstrip("/")
    if "://" in text or text.lower().startswith("s3:"):
        raise ConfigError(
            field_name,
            "expected a folder or s3://BUCKET/PREFIX, with a prefix from A-Z a-z 0-9 . _ = - /",
            hint="set credentials and the endpoint with AWS_ACCESS_KEY_ID, AWS_SECRET_ACCESS_KEY"
            " and AWS_ENDPOINT_URL",
        )
    return str(_converted(field_name, text, Path, folder, from_text=True).absolute())


def _check_origins(config: Config) -> None:
    """Check the origins of web pages: one that is written otherwise than browsers do never fits."""
    for i, origin in enumerate(config.api.origins):
        match = ORIGIN.fullmatch(origin)
        if match is None or match["port"] == DEFAULT_PORTS[match["scheme"]]:
            raise ConfigError(
                f"api.origins[{i}]",
                f"{origin!r} is not an origin in the form that browsers send",
                hint="for example https://play.example or http://localhost:3000: lowercase,"
                " without a path, trailing slash or default port",
            )
    if config.api.origins and config.auth.tokens_file is None:
        raise ConfigError(
            "api.origins",
            "requires auth.tokens_file; without it these origins would have full access",
            hint="'tallyring token' generates a token and its entry for that file",
        )


def check_url(field_name: str, url: str, *, wildcard: bool = False) -> None:
    """Validate an agent's URL; `wildcard` permits a host such as 0.0.0.0."""
    host, good = "", False
    try:
        parts = urlsplit(url)
        host, _ = parts.hostname or "", parts.port
        good = parts.scheme in ("http", "https") and bool(host.encode("idna"))
    except ValueError:  # brackets that do not close, a port beyond 65535, a name like `eu..example`
        pass
    if not good or any(map(str.isspace, url)):
        raise ConfigError(field_name, f"{url!r} is not an http:// or https:// URL")
    if host in EVERY_ADDRESS and not wildcard:
        raise ConfigError(
            field_name,
            f"{url} is a wildcard address, which peers cannot connect to",
            hint="use a host name or IP address that peers can reach, such as https://10.0.0.7:7401",
        )
