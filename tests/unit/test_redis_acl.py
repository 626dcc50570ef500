"""Needed permissions are part of the compatibility promise."""

import re
from pathlib import Path

import pytest

from agent.ranks.client import ACL_RULES
from tests.unit.documents import page

ROOT = Path(__file__).parents[2]
# Operators have granted these. Never extend them to make a test pass.
AGENT = (
    "~lb:* ~ct:* ~tr:* -@all +eval +evalsha +get +mget +set +hgetall +hmget +hset +exists +unlink"
    " +rename +scan +pexpire +persist +pttl +zadd +zrem +zcard +zcount +zscore +zmscore +zrange"
    " +zrevrange +zrank +zrevrank +zrandmember +zscan +select +readonly +cluster|slots +ping +role"
    " +time +info +client|setname +hdel +hscan +zlexcount"
)
DIRECT_READER = (
    "~lb:* ~ct:* ~tr:* +eval +evalsha +get +hmget +hgetall +zcard +zcount +zlexcount +zscore"
    " +zrange +zrevrange +zrank +zrevrank +select +ping +client|setname +cluster|slots +command"
    " +asking"
)


def test_the_acls_are_the_released_ones():
    assert ACL_RULES == AGENT
    assert f">PASSWORD {DIRECT_READER}\n" in page("docs/guides/direct-reads.md")


@pytest.mark.parametrize(
    ("folder", "acl"),
    [("agent", AGENT), ("client/tallyring", DIRECT_READER)],
    ids=["agent", "direct reader"],
)
def test_scripts_name_only_allowed_commands(folder, acl):
    """This also covers the branches that no other test reaches, and errors that `pcall` hides."""
    scripts = "".join(path.read_text() for path in (ROOT / folder).rglob("*.lua"))
    commands = {f"+{name.lower()}" for name in re.findall(r"call\('(\w+)'", scripts)}
    assert "+hmget" in commands
    assert commands - set(acl.split()) == set()
