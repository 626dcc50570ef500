"""Names print as their owners spell them, but cannot control the terminal."""

import pytest

from cluster.commands.common.terminal import safe


@pytest.mark.parametrize(
    "name",
    [
        "山田\u3000太郎",
        "Jean\u00a0Luc",
        "\u0639\u0644\u06cc\u200c\u0631\u0636\u0627",
        "\U0001f469\u200d\U0001f680",
        "\U0001f3f4\U000e0067\U000e0062\U000e0073\U000e0063\U000e0074\U000e007f",
        "\U0001fae9",
    ],
)
def test_spaces_joiners_and_emoji_are_plain_text(name):
    assert safe(name) == name


@pytest.mark.parametrize(
    "character", "\x1b\n\t\x7f\x85\x9b\u061c\u200b\u200e\u200f\u2028\u202e\u2066\u2069\ufeff"
)
def test_control_direction_and_invisible_characters_are_escaped(character):
    assert safe(f"a{character}b") == ascii(f"a{character}b")[1:-1]
