"""Text files are read as editors and shells save them."""

import tracemalloc

import pytest

from agent.config import TlsSection
from agent.errors import ConfigError
from agent.gossip.ring_secret import read_secrets
from agent.host.text_files import TextFileError, read_text
from agent.ranks.tls_files import RedisTls
from agent.tls import Tls


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("bom", "encoding"),
    [("", "utf-8"), *(("\ufeff", f"utf-{form}") for form in ("8", "16-le", "16-be"))],
)
def test_encoding_and_line_endings_do_not_change_the_text(tmp_path, bom, encoding, newline):
    path = tmp_path / "saved"
    path.write_bytes(f"{bom}# Zoë{newline}value{newline}".encode(encoding))
    assert read_text(path) == "# Zoë\nvalue\n"


@pytest.mark.parametrize(
    ("content", "cause"),
    [(b"hunter2\nZo\xeb\n", "line 2"), ("hunter2".encode("utf-16-le"), "NUL"), (None, "No such")],
)
def test_errors_name_the_file_and_cause_but_not_the_content(tmp_path, content, cause):
    path = tmp_path / "saved"
    if content is not None:
        path.write_bytes(content)
    with pytest.raises(TextFileError, match=cause) as raised:
        read_text(path)
    assert str(path) in str(raised.value)
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
def test_secret_has_the_same_bytes_in_every_encoding(tmp_path, encoding):
    path = tmp_path / "secret"
    path.write_bytes(f"\ufeff{'5e' * 32}\r\n".encode(encoding))
    path.chmod(0o600)
    assert [*read_secrets(path)] == [b"5e" * 32]


@pytest.mark.parametrize("encoding", ["utf-32-le", "utf-32-be"])
def test_secret_in_utf_32_is_rejected_instead_of_giving_another_key(tmp_path, encoding):
    path = tmp_path / "secret"
    path.write_bytes(f"\ufeff{'5e' * 32}".encode(encoding))
    with pytest.raises(ConfigError, match="UTF-32"):
        read_secrets(path)


@pytest.mark.parametrize(
    "load",
    [
        read_secrets,
        lambda path: Tls(TlsSection(ca_file=path)),
        lambda path: RedisTls({"ssl_ca_certs": path}).context(),
    ],
)
def test_huge_secret_or_certificate_is_rejected_without_being_read(tmp_path, load):
    with (tmp_path / "huge").open("wb") as file:
        file.truncate(600 * 2**20)
    tracemalloc.start()
    try:
        with pytest.raises((ConfigError, TextFileError), match="16 MiB"):
            load(tmp_path / "huge")
        assert tracemalloc.get_traced_memory()[1] < 64 * 2**20
    finally:
        tracemalloc.stop()
