"""The rules: guess a word of five letters, as fast as you can."""

from collections import Counter
from datetime import date

GUESS_COST_S = 10
WORDS = (
    *("tally", "crane", "plumb", "ghost", "river", "maple", "quilt", "storm", "beach", "flute"),
    *("wheat", "lemon", "brick", "cloud", "dance", "eagle", "frost", "grape", "honey", "ivory"),
)


def answer(day: date) -> str:
    """The word of a date."""
    return WORDS[day.toordinal() % len(WORDS)]


def mark(guess: str, word: str) -> list[tuple[str, str]]:
    """Pair each letter with its hint. A letter of the word explains only one of the guess."""
    pairs = list(zip(guess, word, strict=True))
    unmatched, marks = Counter(right for letter, right in pairs if letter != right), []
    for letter, right in pairs:
        if letter == right:
            marks.append((letter, "correct"))
        else:
            marks.append((letter, "elsewhere" if unmatched[letter] > 0 else "absent"))
            unmatched[letter] -= 1
    return marks
