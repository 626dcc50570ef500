"""Commands read the service's `backup.env` as systemd does."""

import os

import pytest

from cluster.commands.common.backup_env import backup_environment, parse_environment

KEY_ID, SECRET, TOKEN = "AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY", "AWS_SESSION_TOKEN"


@pytest.mark.parametrize(
    ("text", "variables"),
    [
        ("A=1\r\n\n  B = two words  \nA=3", {"A": "3", "B": "two words"}),
        ("# A=1\n  ; B='2\nC=a#b # c\nnonsense\nD=", {"C": "a#b # c", "D": ""}),
        ('A=\'x=\\ $y"\'\nB="a\\"b\\\\c\\d\'" ', {"A": 'x=\\ $y"', "B": "a\"b\\c\\d'"}),
        ("A=one\\\ntwo\\ \nB='one\nC=two'", {"A": "onetwo ", "B": "one\nC=two"}),
        ("A=it's\nB='a' \"b\"c", {"A": "it's", "B": "abc"}),
        ("export A=1\n1B=2\nC='open", {"C": "open"}),
    ],
)
def test_syntax(text, variables):
    assert parse_environment(text) == variables


@pytest.mark.parametrize(
    ("given", "added"),
    [
        ({}, {KEY_ID: "file", SECRET: "file", TOKEN: "file", "AWS_REGION": "file"}),
        ({KEY_ID: "shell", SECRET: "shell"}, {"AWS_REGION": "file"}),
        ({KEY_ID: "shell", "AWS_REGION": "shell"}, {}),
        ({TOKEN: "shell", "AWS_DEFAULT_REGION": "shell"}, {}),
    ],
)
def test_the_environment_wins_and_credentials_are_not_mixed(tmp_path, monkeypatch, given, added):
    names = KEY_ID, SECRET, TOKEN, "AWS_REGION"
    (tmp_path / "backup.env").write_text("".join(f"{name}=file\n" for name in names))
    monkeypatch.setattr(os, "environ", dict(given))
    with backup_environment(tmp_path / "agent.toml"):
        assert os.environ == given | added
    assert os.environ == given


def test_an_unreadable_file_is_ignored(tmp_path):
    (tmp_path / "backup.env").mkdir()
    with backup_environment(tmp_path / "agent.toml"):
        pass
