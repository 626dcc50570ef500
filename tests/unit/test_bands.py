"""Bands: exact boundaries against the oracle, the normal form, and invalid input."""

from itertools import product

import msgspec
import pytest
from tallyring.redis.bands import band_of as reader_band

from agent.boards.bands import Band, band_of, band_warnings, checked_bands
from agent.errors import Refused
from tests.oracles.rewards import expected_band


def parsed(*documents):
    return checked_bands(msgspec.convert(documents, tuple[Band, ...]))


@pytest.mark.parametrize("bound", ["top_percent", "bottom_percent"])
@pytest.mark.parametrize("percent", [0.0001, 0.07, 0.29, 1, 1.1, 33.3333, 57, 100])
def test_percent_boundaries_are_exact(bound, percent):
    document = {"name": "x", bound: percent}
    bands = parsed(document)
    for total in (1, 2, 99, 100, 101, 1_000, 10_000, 1_000_000, 10**9):
        edge = int(total * percent / 100)
        near = {*range(edge - 1, edge + 3), *range(total - edge - 1, total - edge + 3), 1, total}
        for rank in (rank for rank in near if 1 <= rank <= total):
            assert band_of(bands, rank, total) == expected_band([document], rank, total)
            assert reader_band([document], rank, total) == band_of(bands, rank, total)


def test_first_match_wins():
    bands = parsed({"name": "up", "top": 2}, {"name": "down", "bottom": 2})
    assert [band_of(bands, rank, 3) for rank in (1, 2, 3)] == ["up", "up", "down"]
    assert [band_of(bands, rank, 5) for rank in range(1, 6)] == ["up", "up", None, "down", "down"]


def test_equal_meanings_have_equal_bytes():
    whole, decimal = (parsed({"name": "x", "top_percent": amount}) for amount in (5, 5.0))
    assert msgspec.msgpack.encode(whole) == msgspec.msgpack.encode(decimal)
    assert parsed() is None


@pytest.mark.parametrize(
    ("band", "field", "limit"),
    [
        ({"name": "", "top": 1}, "bands[0].name", "32"),
        ({"name": "é" * 17, "top": 1}, "bands[0].name", "32"),
        ({"name": "a\nb", "top": 1}, "bands[0].name", "printable"),
        ({"name": "x"}, "bands[0]", "exactly one"),
        ({"name": "x", "top": 1, "bottom": 1}, "bands[0]", "exactly one"),
        ({"name": "x", "top": 0}, "bands[0].top", "1000000000"),
        ({"name": "x", "top": 10**30}, "bands[0].top", "1000000000"),
        ({"name": "x", "bottom": 1.5}, "bands[0].bottom", "whole"),
        ({"name": "x", "top": float("nan")}, "bands[0].top", "whole"),
        ({"name": "x", "top_percent": 0}, "bands[0].top_percent", "100"),
        ({"name": "x", "top_percent": float("inf")}, "bands[0].top_percent", "100"),
        ({"name": "x", "bottom_percent": 0.00001}, "bands[0].bottom_percent", "4 decimal"),
    ],
)
def test_invalid_band_names_field_and_limit(band, field, limit):
    with pytest.raises(Refused) as caught:
        parsed(band)
    assert caught.value.detail.startswith(f"{field}:")
    assert limit in caught.value.detail


def test_number_of_bands_is_limited():
    with pytest.raises(Refused, match=r"bands: 17 .* 16"):
        parsed(*[{"name": "x", "top": 1}] * 17)


def test_a_band_gets_a_warning_exactly_if_it_never_matches():
    bounds = [{bound: n} for bound in ("top", "bottom") for n in (1, 4)]
    bounds += [{bound: n} for bound in ("top_percent", "bottom_percent") for n in (10, 50, 100)]
    for first, second in product(bounds, repeat=2):
        documents = [{"name": "first", **first}, {"name": "second", **second}]
        places = ((rank, total) for total in range(1, 60) for rank in range(1, total + 1))
        matches = any(expected_band(documents, *place) == "second" for place in places)
        fields = [text.partition(":")[0] for text in band_warnings(parsed(*documents))]
        assert fields == ([] if matches else ["bands[1]"]), documents
