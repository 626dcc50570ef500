"""`tallyring check`, and the same check at an agent's start."""

import sys

import pytest
from click.testing import CliRunner

from cluster.cli import main

VALID = """# reader = 1
[agent]
region = "eu"

[ring]
name = "game"
secret_file = "ring.secret"
seeds = [
  "https://eu:7401",
]
"""


@pytest.fixture(autouse=True)
def _folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "ring.secret").write_text("a secret of enough length")


def check(folder, text, command="check", encoding="utf-8", **variables):
    (folder / "eu.toml").write_bytes(text.encode(encoding))
    result = CliRunner().invoke(main, [command, "--config", "eu.toml"], env=variables)
    assert {path.name for path in folder.iterdir()} == {"eu.toml", "ring.secret"}
    return result.exit_code, " ".join(result.output.split())


def test_a_valid_file_passes_and_nothing_is_written(tmp_path):
    assert check(tmp_path, VALID) == (0, "eu.toml is valid: agent eu of ring game")


@pytest.mark.parametrize(
    ("text", "field", "line"),
    [
        (VALID.replace("\n\n", "\nreader = 2\n"), "agent.reader", 4),
        (VALID.replace("\n\n", '\n\n"readers" = -1\n'), "agent.readers", 5),
        (VALID.replace("https://eu", "eu"), "ring.seeds[0]", 8),
        (VALID.replace('"ring.secret"', '"missing"'), "ring.secret_file", 7),
        (VALID + "\n[backups]\nto = 1", "backups", 12),
        (VALID + '[auth]\ntokens_file = "ring.secret"', "auth.tokens_file", 12),
        (VALID + '[redis]\nurl = "redis://host:port"', "redis.url", 12),
        ('api = {ranks = "fast"}\n' + VALID, "api.ranks", 1),
        ("api = 1\n" + VALID, "api", 1),
        (VALID + "shards = two", "--config", 11),
    ],
)
def test_a_mistake_is_named_with_its_line(tmp_path, text, field, line):
    code, output = check(tmp_path, text)
    assert (code, output.startswith(f"error: {field}: ")) == (1, True)
    assert f"line {line})" in output or f"at line {line}," in output


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_lines_are_counted_in_a_file_from_windows(tmp_path, encoding):
    text = (VALID + "shard = 2\n").replace("\n", "\r\n")
    assert "line 11)" in check(tmp_path, text, encoding=encoding)[1]


def test_no_line_is_named_for_a_missing_setting_or_a_variable(tmp_path):
    assert "line" not in check(tmp_path, VALID.replace('region = "eu"', ""))[1]
    _, output = check(tmp_path, VALID, TALLYRING_RING_NAME="a b")
    assert ("line" in output, "set by TALLYRING_RING_NAME" in output) == (False, True)


def test_backups_in_s3_need_their_package(tmp_path, monkeypatch):
    text = VALID + '[backup]\nto = "s3://bucket/prefix"'
    assert check(tmp_path, text)[0] == 0
    monkeypatch.setitem(sys.modules, "obstore", None)
    assert "'backup' extra" in check(tmp_path, text)[1]


@pytest.mark.parametrize("command", ["agent", "reader"])
def test_only_systemd_gets_the_exit_code_that_prevents_a_restart(tmp_path, command):
    text = VALID + "shard = 2"
    assert check(tmp_path, text, command, NOTIFY_SOCKET=None)[0] == 1
    assert check(tmp_path, text, command, NOTIFY_SOCKET="@unused")[0] == 78


@pytest.mark.parametrize(
    ("variable", "meant"),
    [
        ("TALLYRING_API_PLAYER_READ_PER_S", "TALLYRING_API_PLAYER_READS_PER_S"),
        ("TALLYRING_LOG_LEVEL", "TALLYRING_AGENT_LOG_LEVEL"),
        ("TALLYRING_BACKUPS_TO", "TALLYRING_BACKUP_TO"),
        ("tallyring_ring_seeds", "TALLYRING_RING_SEEDS"),
        ("TALLYRING_TOKENS_FILE", "TALLYRING_AUTH_TOKENS_FILE"),
        ("TALLYRING_BACKUP_BUCKET", "TALLYRING_BACKUP_TO"),
        ("TALLYRING_AGENT_PORT", "TALLYRING_AGENT_LISTEN"),
    ],
)
@pytest.mark.parametrize("command", ["check", "agent", "reader"])
def test_a_misspelled_variable_is_an_error_without_its_value(tmp_path, command, variable, meant):
    code, output = check(tmp_path, VALID, command, **{variable: "s3cret"})
    assert (code, output.startswith(f"error: {variable}: "), "s3cret" in output) == (1, True, False)
    assert meant in output


def test_the_variables_of_other_programs_are_ignored(tmp_path):
    variables = {
        "TALLYRING_URL": "http://eu:7401",
        "TALLYRING_TOKEN": "secret",
        "TALLYRING_CA_FILE": "ca.pem",
        "TALLYRING_GOSSIP_POKE_S": "1",
    }
    for name in ("URLS", "ADMIN_TOKEN", "READ_TOKEN", "OUTBOX", "VERSION", "IMAGE", "SIM_SEEDS"):
        variables[f"TALLYRING_{name}"] = "x"
    variables |= {
        "TALLYRING_API_URL": "http://eu:7401",
        "TALLYRING_AGENT_URL": "http://eu:7401",
        "TALLYRING_API_TOKEN": "secret",
    }
    for service in ("TALLYRING", "TALLYRING_EU_READERS"):
        variables |= {
            f"{service}_SERVICE_HOST": "10.0.0.1",
            f"{service}_SERVICE_PORT": "7401",
            f"{service}_SERVICE_PORT_HTTP_API": "7401",
            f"{service}_PORT": "tcp://10.0.0.1:7401",
            f"{service}_PORT_7401_TCP": "tcp://10.0.0.1:7401",
            f"{service}_PORT_7401_TCP_ADDR": "10.0.0.1",
        }
    assert check(tmp_path, VALID, **variables) == (0, "eu.toml is valid: agent eu of ring game")


def test_the_variables_of_the_service_are_checked_too(tmp_path):
    (tmp_path / "eu.toml").write_text(VALID)
    (tmp_path / "backup.env").write_text("AWS_REGION=eu-west-1\nTALLYRING_BACKUP_KEPP=30d\n")
    result = CliRunner().invoke(main, ["check", "--config", "eu.toml"])
    assert (result.exit_code, "TALLYRING_BACKUP_KEEP?" in result.stderr) == (1, True)


@pytest.mark.parametrize(
    ("variables", "field"),
    [
        ({"AGENT_LISTEN": "0.0.0.0:7401"}, "agent.listen"),
        ({"AGENT_LISTEN": "[::]:7401"}, "agent.listen"),
        ({"AGENT_LISTEN": "10.0.0.7:7401", "RING_ADVERTISE": "https://eu"}, "agent.listen"),
        ({"AGENT_LISTEN": "localhost.example.com:7401"}, "agent.listen"),
        ({"AGENT_READERS": "2", "AGENT_READERS_LISTEN": "0.0.0.0:7501"}, "agent.readers_listen"),
        ({"RING_ADVERTISE": "http://eu.example.com"}, "ring.advertise"),
        ({"RING_SEEDS": "https://eu,HTTP://us:7401"}, "ring.seeds[1]"),
        ({"RING_MACHINES": "http://[fd00::7]:7401"}, "ring.machines[0]"),
    ],
)
def test_plaintext_beyond_loopback_must_be_allowed(tmp_path, variables, field):
    variables = {f"TALLYRING_{name}": value for name, value in variables.items()}
    code, output = check(tmp_path, VALID, **variables)
    assert (code, output.startswith(f"error: {field}: ")) == (1, True)
    assert "tls.allow_plaintext" in output
    assert check(tmp_path, VALID + "[tls]\nallow_plaintext = true", **variables)[0] == 0


@pytest.mark.parametrize("host", ["localhost", "127.0.0.2", "[::1]", "[::ffff:127.0.0.1]"])
def test_loopback_needs_no_tls(tmp_path, host):
    """The advertised URL is that of a proxy which terminates TLS."""
    variables = {
        "TALLYRING_AGENT_LISTEN": f"{host}:7401",
        "TALLYRING_RING_ADVERTISE": "https://eu.example.com",
        "TALLYRING_RING_MACHINES": f"http://{host}:7401",
    }
    assert check(tmp_path, VALID, **variables)[0] == 0


def test_a_reader_does_not_listen_in_plaintext_beyond_loopback(tmp_path):
    (tmp_path / "eu.toml").write_text(VALID + '[redis]\nurl = "redis://127.0.0.1:1"')
    result = CliRunner().invoke(main, ["reader", "--config=eu.toml", "--listen=192.0.2.1:7501"])
    assert (result.exit_code, "tls.allow_plaintext" in result.stderr) == (1, True)
