"""A configuration that can't be used is refused, and the error names the field."""

from __future__ import annotations

import tomllib
import tracemalloc
from pathlib import Path
from typing import Any

import pytest

from agent.config import load, parse
from agent.entry import time_ms
from agent.errors import ConfigError
from agent.ranks.rank_store import RankStore
from agent.store.identity import Identity
from agent.store.sqlite import SqliteStore


def _parsed(**sections: dict[str, Any]) -> Any:
    document = {
        "agent": sections.pop("agent", {"region": "eu"}),
        "ring": {"name": "test", "secret_file": "ring.secret", **sections.pop("ring", {})},
        **sections,
    }
    return parse(document, Path("/nowhere"), {})


@pytest.mark.parametrize(
    "url",
    [
        "http://eu..example:7401",  # no resolver takes it: every peer would be told of it
        "http://.",
        "http://[::1",
        "http://eu.example:99999",
        "http://eu.example:port",
        "http://eu example",
        "ftp://eu.example",
        "http://",
    ],
)
@pytest.mark.parametrize("setting", ["advertise", "seeds"])
def test_an_address_that_nobody_can_call_is_refused_at_start(url: str, setting: str) -> None:
    with pytest.raises(ConfigError, match=f"ring.{setting}"):
        _parsed(ring={setting: [url] if setting == "seeds" else url})


@pytest.mark.parametrize("host", ["0.0.0.0", "[::]"])  # noqa: S104 -- never bound
def test_a_wildcard_listen_address_needs_no_advertise(host: str) -> None:
    listen = {"region": "eu", "listen": f"{host}:7401"}
    assert _parsed(agent=listen).advertises_wildcard
    assert not _parsed(agent=listen, ring={"advertise": "http://10.0.0.7:7401"}).advertises_wildcard
    with pytest.raises(ConfigError, match=r"ring.seeds"):
        _parsed(ring={"seeds": [f"http://{host}:7401"]})


@pytest.mark.parametrize(
    "url", ["http://10.0.0.1:7401", "http://[::1]:7401", "https://bücher.example/", "http://a:0"]
)
def test_an_address_that_can_be_called_is_taken(url: str) -> None:
    assert _parsed(ring={"advertise": url}).advertise == url.rstrip("/")


@pytest.mark.parametrize(
    "origin",
    [
        "*",
        "null",
        "play.example",
        "https://play.example/",
        "https://Play.example",
        "https://play.example:443",
        "http://play.example:80",
        "ftp://play.example",
        "https://user@play.example",
    ],
)
def test_an_origin_that_no_browser_sends_is_refused(origin: str) -> None:
    with pytest.raises(ConfigError, match=r"api\.origins\[0\].*browsers"):
        _parsed(api={"origins": [origin]}, auth={"tokens_file": "tokens.toml"})


def test_pages_of_other_origins_need_a_tokens_file() -> None:
    origins = ["https://play.example", "http://localhost:3000", "http://[::1]:8080"]
    with pytest.raises(ConfigError, match=r"api\.origins: .*auth\.tokens_file"):
        _parsed(api={"origins": origins})
    config = _parsed(api={"origins": origins}, auth={"tokens_file": "tokens.toml"})
    assert config.api.origins == tuple(origins)


@pytest.mark.parametrize("value", [float("nan"), float("inf"), 0.0, -1.0])
def test_a_time_that_never_comes_is_refused(value: float) -> None:
    with pytest.raises(ConfigError, match=r"gossip\.interval_s"):
        _parsed(gossip={"interval_s": value})


@pytest.mark.parametrize(
    ("section", "name", "value"), [("api", "late_ms_max", -1), ("redis", "port", 99_999)]
)
def test_a_number_that_is_of_no_use_is_refused(section: str, name: str, value: int) -> None:
    with pytest.raises(ConfigError, match=rf"{section}\.{name}"):
        _parsed(**{section: {name: value}})


async def test_an_address_of_redis_that_cant_be_used_is_refused_without_its_password() -> None:
    with pytest.raises(ConfigError) as scheme:
        _parsed(redis={"url": "redi://:hunter2@127.0.0.1:6379/0"})
    refused = [scheme]
    for url in (
        "redis://:hunter2@127.0.0.1:port/0",
        "redis://u:hunter2/x@127.0.0.1/0",  # the slash ends the host, as it is read
        "redis://:hunter2@127.0.0.1/0?color=red",
    ):
        with pytest.raises(ConfigError) as found:
            await RankStore.open(_parsed(redis={"url": url}))
        refused.append(found)
    for found in refused:
        assert "redis.url" in str(found.value)
        assert "hunter2" not in str(found.value)


MINIMAL = '[ring]\nname = "test"\nsecret_file = "ring.secret"\n[agent]\nregion = "eu"\n'


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_file_saved_on_windows_loads(tmp_path, encoding):
    path = tmp_path / "agent.toml"
    path.write_text(MINIMAL + 'data_dir = "données"\n\n', encoding, newline="\r\n")
    assert load(path, {}).agent.data_dir == tmp_path / "données"


@pytest.mark.parametrize(
    ("line", "field"),
    [
        ('data_dir = "~no-such-user/data"', "agent.data_dir"),
        (r'data_dir = "a\u0000"', "agent.data_dir"),
        pytest.param("run = " + "[" * 5_000, "--config", id="nested"),
        pytest.param("facts_max = " + "9" * 5_000, "--config", id="digits"),
    ],
)
def test_invalid_input_is_a_config_error(tmp_path, line, field):
    path = tmp_path / "agent.toml"
    path.write_text(MINIMAL + line)
    with pytest.raises(ConfigError) as raised:
        load(path, {})
    assert raised.value.field == field


@pytest.mark.parametrize(
    ("folder", "owner", "is_used"),
    [
        ("data", None, False),
        ("data", ("test", "us"), False),
        ("data", ("other", "eu"), False),
        ("data", ("test", "eu"), True),
        ("data/shard-1-of-2", ("test~1.2", "eu"), True),
    ],
)
def test_the_working_directory_is_used_only_if_it_holds_this_agents_database(
    tmp_path, monkeypatch, folder, owner, is_used
):
    monkeypatch.chdir(tmp_path)
    (tmp_path / folder).mkdir(parents=True)
    if owner:
        SqliteStore(tmp_path / folder / "tallyring.db", Identity(*owner, "eu", 1, 1)).close()
    config = _parsed()
    assert config.agent.data_dir.absolute() == (tmp_path if is_used else Path("/nowhere")) / "data"
    assert [event for event, _ in config.warnings] == (["legacy_data_dir"] if is_used else [])
    explicit = _parsed(agent={"region": "eu", "data_dir": "data"})
    assert explicit.agent.data_dir == Path("/nowhere/data")
    Path("agent.toml").write_text(MINIMAL)
    assert not load(Path("agent.toml"), {}).warnings


@pytest.mark.parametrize(
    ("setting", "value"),
    [
        ("every", "0s"),
        ("every", "15"),
        ("every", 15),
        ("keep", "2 weeks"),
        ("keep", "10m"),
        ("to", "gs://bucket"),
        ("to", "s3://"),
        ("to", "s3:/bucket"),
        ("to", "s3://bucket/a/../b"),
        ("to", "s3://key:hunter2@bucket/prefix"),
        ("to", "s3://bucket?secret=hunter2"),
        ("to", ["hunter2"]),
    ],
)
def test_invalid_backup_settings_are_named_without_credentials(setting, value):
    with pytest.raises(ConfigError) as raised:
        _parsed(backup={setting: value})
    assert raised.value.field == f"backup.{setting}"
    assert "hunter2" not in str(raised.value)


def test_a_restore_at_startup_needs_a_location_and_a_valid_time():
    for backup, field in (
        ({"restore": "2026-11-30T14:05:00Z"}, "backup.to"),
        ({"to": "backups", "restore": "true"}, "backup.restore"),
    ):
        with pytest.raises(ConfigError) as raised:
            _parsed(backup=backup)
        assert raised.value.field == field
    assert _parsed(backup={"to": "b", "restore": "2026-11-30T14:05:00Z"}).backup.restore


def test_backup_settings_come_from_the_file_and_the_environment():
    assert _parsed(backup={"to": "backups"}).backup.to == "/nowhere/backups"
    document = {"agent": {"region": "eu"}, "ring": {"name": "r", "secret_file": "s"}}
    environ = {"TALLYRING_BACKUP_TO": "s3://bucket/a/b/", "TALLYRING_BACKUP_EVERY": "1h"}
    backup = parse(document, Path("/nowhere"), environ).backup
    assert (backup.to, backup.every_ms) == ("s3://bucket/a/b", 3_600_000)
    assert backup.keep_ms == 14 * 86_400_000


@pytest.mark.parametrize(
    "value", ['"2027-03-01 12:00:00Z"', "2027-03-01 12:00:00Z", "2027-03-01T13:00:00+01:00"]
)
def test_time_setting_may_have_a_space_or_be_a_toml_date(value: str) -> None:
    config = _parsed(backup=tomllib.loads(f'to = "b"\nrestore = {value}'))
    assert time_ms(config.backup.restore, 2**41) == 1_803_902_400_000


def test_huge_file_is_rejected_without_reading_it(tmp_path: Path) -> None:
    with (tmp_path / "huge.toml").open("wb") as file:
        file.truncate(600 * 2**20)
    tracemalloc.start()
    try:
        with pytest.raises(ConfigError, match=r"huge\.toml .*16 MiB"):
            load(tmp_path / "huge.toml", {})
        assert tracemalloc.get_traced_memory()[1] < 32 * 2**20
    finally:
        tracemalloc.stop()


def test_ranks_are_exact_unless_the_setting_allows_estimates() -> None:
    assert _parsed().api.ranks == "exact"
    assert _parsed(api={"ranks": "estimated"}).api.ranks == "estimated"
    with pytest.raises(ConfigError, match=r"api\.ranks"):
        _parsed(api={"ranks": "estimate"})
