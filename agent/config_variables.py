"""Rejects environment variables that misspell a setting.

Other names with the prefix are ignored, because games and deployment tools use it too.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Mapping
from difflib import get_close_matches

from agent.errors import ConfigError

VARIABLE_PREFIX = "TALLYRING_"
SIMILARITY_MIN = 0.8
# The variables of the CLI and the clients, and names under which a game may keep the same values.
_OF_CLIENTS = re.compile(r"CA_FILE|(AGENT_|API_)?(URLS?|KEY)|(\w+_)?TOKEN")
# Kubernetes describes each service, such as `tallyring-readers`, to every pod of its namespace.
_SERVICE_LINK = re.compile(
    r"\w+_(SERVICE_HOST|SERVICE_PORT(_\w+)?|PORT_\d+_(TCP|UDP|SCTP)(_\w+)?)=.*"
    r"|\w+_PORT=(tcp|udp|sctp)://.*"
)


def variable_of(field_name: str) -> str:
    """The environment variable that overrides a setting such as `ring.seeds`."""
    return VARIABLE_PREFIX + field_name.replace(".", "_").upper()


def check_variables(environ: Mapping[str, str], settings: Collection[str]) -> None:
    """Raise ConfigError for a variable that resembles one of the settings, such as `ring.seeds`.

    The error omits the value, which may be a secret.
    """
    known = [variable_of(setting).removeprefix(VARIABLE_PREFIX) for setting in settings]
    for variable in sorted(environ.keys() - map(variable_of, settings)):
        if not variable.upper().startswith(VARIABLE_PREFIX):
            continue
        name = variable.upper().removeprefix(VARIABLE_PREFIX)
        if _OF_CLIENTS.fullmatch(name) or _SERVICE_LINK.fullmatch(
            f"{variable}={environ[variable]}"
        ):
            continue
        if hint := _correction(name, known):
            raise ConfigError(variable, "this environment variable is not a setting", hint=hint)


def _correction(name: str, known: list[str]) -> str:
    """What to write instead of a name without its prefix; empty if it resembles no setting."""
    without_section = [each for each in known if each.partition("_")[2] == name]
    if meant := without_section or get_close_matches(name, known, n=1, cutoff=SIMILARITY_MIN):
        return f"did you mean {VARIABLE_PREFIX}{meant[0]}?"
    section = name.partition("_")[0].removesuffix("S")
    if valid := [each for each in known if each.partition("_")[0].removesuffix("S") == section]:
        return f"valid variables: {', '.join(VARIABLE_PREFIX + each for each in valid)}"
    return ""
