"""Recognizes the texts with which reports label their totals."""

from __future__ import annotations

import re

_TOTAL = (
    r"(sub|grand ?)?tota(l|ls|le|li|lt|al|ux)|gesamt\w*|insgesamt|итого?|всего|разом"
    r"|合計|合计|総計|总计|總計|합계|총계"
)
_ALSO_NAMES = r"sum|sum(m|me|ma|a)|som(a|me|ma)?|ergebnis|overall|razem|celkem|toplam"
_LABEL = re.compile(rf"\b({_TOTAL}|{_ALSO_NAMES}|összesen|yhteensä)\b", re.IGNORECASE)
_BARE_LABEL = re.compile(rf"[\s*(\[]*({_TOTAL})[\s:*)\]]*", re.IGNORECASE)
_PHRASE = re.compile(rf"^({_TOTAL})\s|\s({_TOTAL})$", re.IGNORECASE)
_EVERYONE = re.compile(r"all( \w+)?|world|everyone|\(all\)", re.IGNORECASE)


def is_total_label(text: str) -> bool:
    """Whether the text contains a word for "total" in a common language."""
    return _LABEL.search(text) is not None


def is_bare_label(text: str) -> bool:
    """Whether it is only such a word, and not one that is also a name, as `Soma` is."""
    return _BARE_LABEL.fullmatch(text) is not None


def is_total_phrase(text: str) -> bool:
    """Whether it is like `Total views` or `Europe total`, and not like `/blog/total-war`."""
    return _PHRASE.search(text) is not None


def is_everyone(text: str) -> bool:
    """Whether it is like `All`, `All pages` or `World`."""
    return _EVERYONE.fullmatch(text) is not None
