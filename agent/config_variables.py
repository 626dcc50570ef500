"""Finds environment variables that look like settings, but that nothing reads.

They only cause a warning, because an agent cannot know every program that shares its environment.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from difflib import get_close_matches

from agent.config import VARIABLE_PREFIX, setting_variables

CLIENT_VARIABLES = ("TALLYRING_URL", "TALLYRING_TOKEN", "TALLYRING_CA_FILE")
SIMILARITY_MIN = 0.7
# Kubernetes describes each service, such as `tallyring-readers`, to every pod of its namespace.
_SERVICE_LINK = re.compile(
    r"\w+_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?)=.*"
    r"|\w+_PORT=(tcp|udp|sctp)://.*"
)


def unknown_variables(environ: Mapping[str, str]) -> Iterator[str]:
    """Yield a warning for each such variable. It omits the value, which may be a secret."""
    known = {*setting_variables(), *CLIENT_VARIABLES}
    for name in sorted(environ.keys() - known):
        is_ours = name.upper().startswith(VARIABLE_PREFIX)
        if is_ours and not _SERVICE_LINK.fullmatch(f"{name}={environ[name]}"):
            advice = "; see the configuration reference"
            if meant := _closest(name.upper().removeprefix(VARIABLE_PREFIX), known):
                advice = f"; did you mean {meant}?"
            yield f"the variable {name} is not a setting, and is ignored{advice}"


def _closest(name: str, known: set[str]) -> str | None:
    """The variable that a name without its prefix misspells, or from which it omits the section."""
    names = sorted(each.removeprefix(VARIABLE_PREFIX) for each in known)
    matches = [each for each in names if each.partition("_")[2] == name]
    matches += get_close_matches(name, names, n=1, cutoff=SIMILARITY_MIN)
    return VARIABLE_PREFIX + matches[0] if matches else None
