"""Text files are read as editors and shells save them."""

import pytest

from agent.text_files import TextFileError, read_text


@pytest.mark.parametrize("newline", ["\n", "\r\n", "\r"])
@pytest.mark.parametrize(
    ("bom", "encoding"),
    [("", "utf-8"), *(("\ufeff", f"utf-{form}") for form in ("8", "16-le", "16-be", "32-le"))],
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
