"""A comment in the secret file never becomes a secret."""

import codecs

import pytest

from agent.errors import ConfigError
from agent.gossip.ring_secret import read_secrets

SECRET = "0123456789abcdef0123"


def read(folder, content):
    (folder / "secret").write_bytes(content)
    return read_secrets(folder / "secret")


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16", "cp1252"])
@pytest.mark.parametrize("newline", ["\n", "\r\n"])
@pytest.mark.parametrize(
    "comment", ["", "# clé secrète, do not share\n#\n", "  # indented comment\n"]
)
def test_encoding_and_comments_do_not_change_the_secret(tmp_path, encoding, newline, comment):
    content = f"{comment}{SECRET}\n\n".replace("\n", newline).encode(encoding)
    assert read(tmp_path, content) == (SECRET.encode(),)


@pytest.mark.parametrize("bom", [b"", codecs.BOM_UTF8])
@pytest.mark.parametrize("line", ["#ring secret, do not share", "#\tproduction-secret", "#" * 40])
def test_ambiguous_line_is_rejected_without_revealing_it(tmp_path, bom, line):
    for text in (f"{line}\n{SECRET}\n", f"{SECRET}\n{line}\n"):
        with pytest.raises(ConfigError, match=r"ring\.secret_file") as raised:
            read(tmp_path, bom + text.encode())
        assert line not in str(raised.value)


@pytest.mark.parametrize(
    "secrets",
    [
        (b"#a passphrase on its own",),
        (b"#" + SECRET.encode(), b"x" * 16),
        (bytes(range(128, 160)),),
    ],
)
def test_unusual_secrets_stay_valid(tmp_path, secrets):
    assert read(tmp_path, b"\n".join(secrets)) == secrets
