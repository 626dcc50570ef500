"""Members have one shard for ever; each shard has its own port, folder, ring and keys."""

from __future__ import annotations

from binascii import crc_hqx
from collections import Counter
from dataclasses import replace
from pathlib import Path

import pytest

from agent.config import Config, parse
from agent.errors import ConfigError
from agent.ranks.keys import TAGS, Keys
from agent.shards import config_of, ring_name, shard_of, url_of

SLOTS = 16_384  # of a cluster


def config(run: str = "", shards: int = 4, listen: str = "10.0.0.7:7401") -> Config:
    return parse(
        {
            "agent": {"region": "eu", "listen": listen, "run": run},
            "ring": {
                "name": "game",
                "secret_file": "ring.secret",
                "seeds": ["https://us.example", "http://[::1]:7401/"],
                "shards": shards,
            },
        },
        Path("/srv"),
        {},
    )


def test_a_member_is_where_redis_cluster_would_put_it() -> None:
    assert crc_hqx(b"123456789", 0) == 0x31C3, "the check value of CRC16/XMODEM"
    assert [shard_of(b"123456789", shards) for shards in (1, 2, 4, 16, 64)] == [0, 1, 3, 3, 3]
    assert shard_of("Zoë {a} ✓".encode(), 64) == crc_hqx("Zoë {a} ✓".encode(), 0) % 64


def test_tags_are_spread_evenly_over_every_cluster() -> None:
    assert len(set(TAGS)) == 64
    assert Keys().watermark == "lb:{s0}:wm", "a ring without shards has the keys that it had"
    for shards in (2, 4, 8, 16, 32, 64):
        for nodes in (each for each in (2, 3, 4, 6, 8) if each <= shards):
            slots = (crc_hqx(tag.encode(), 0) % SLOTS for tag in TAGS[:shards])
            held = Counter(slot * nodes // SLOTS for slot in slots)
            assert max(held.values()) - min(held[node] for node in range(nodes)) <= 1


def test_the_page_has_the_tags() -> None:
    page = (Path(__file__).parents[2] / "docs/reference/redis.md").read_text()
    section = page.partition("## Shards")[2].partition("\n## ")[0]
    listed = [line.split() for line in section.splitlines() if line.startswith("    ")]
    assert tuple(tag for line in listed for tag in line) == TAGS


def test_each_shard_has_a_ring_a_port_and_a_folder_of_its_own() -> None:
    third = config_of(config(), 2)
    assert third.served == [2]
    assert (third.listen, third.advertise) == (("10.0.0.7", 7403), "http://10.0.0.7:7403")
    assert third.ring.seeds == ("https://us.example:445", "http://[::1]:7403")
    assert third.ring.machines == ("http://10.0.0.7:7401",)
    assert third.agent.data_dir == Path("/srv/data/shard-2-of-4")
    assert third.ring.name == "game~2.4"
    assert ring_name(third.ring.name) == ring_name("game") == "game"
    whole = config(shards=1)
    assert config_of(whole, 0) is whole


def test_a_machine_runs_some_shards_or_all() -> None:
    assert config().served == range(4)
    assert config("1").served == [1]
    assert config("2-3").served == [2, 3]
    assert config("0,2-3").served == [0, 2, 3]
    assert url_of("http://eu.example:7401/", 3) == "http://eu.example:7404"


@pytest.mark.parametrize("run", ["4", "0-4", "3-1", "a", "1,", "1,4", "1,3-2", "-1", "0-"])
def test_shards_that_there_are_not_can_not_be_run(run: str) -> None:
    with pytest.raises(ConfigError, match=r"agent\.run.*0 to 3"):
        config(run)


@pytest.mark.parametrize("shards", [0, 3, 128])
def test_shards_are_a_power_of_two(shards: int) -> None:
    with pytest.raises(ConfigError, match=r"ring\.shards"):
        config(shards=shards)


def test_shards_need_a_port_to_count_from() -> None:
    with pytest.raises(ConfigError, match=r"agent\.listen.*port 0"):
        config(listen="127.0.0.1:0")
    assert replace(config()).listen[1] == 7401
