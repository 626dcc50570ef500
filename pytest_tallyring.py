"""The pytest plugin; see docs/guides/testing.md.

Every pytest run loads it, also in projects that have their own `agent` or `cluster` module. It is
therefore outside both packages, and imports them only when a test starts a ring.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from cluster.testing.ring import Ring


@pytest.fixture
def tallyring_ring() -> Iterator[Ring]:
    """An isolated ring with the regions "eu" and "us", removed after the test."""
    with _new_ring() as ring:
        yield ring


@pytest.fixture(scope="module")
def tallyring_ring_factory() -> Iterator[Callable[..., Ring]]:
    """Start rings with the arguments of `Ring`. They are removed after the test module."""
    with ExitStack() as stack:
        yield lambda *args, **options: stack.enter_context(_new_ring(*args, **options))


def _new_ring(*args: Any, **options: Any) -> Ring:
    for package in ("agent", "cluster"):
        _check_not_shadowed(package)
    from cluster.testing.ring import Ring  # noqa: PLC0415 -- see the module docstring

    return Ring(*args, **options)


def _check_not_shadowed(package: str) -> None:
    """Fail the test if importing `package` would load another module. Does not import it."""
    if package in sys.modules:
        spec = getattr(sys.modules[package], "__spec__", None)
    else:
        spec = find_spec(package)
    locations = list(spec.submodule_search_locations or [spec.origin]) if spec else []
    if Path(__file__).with_name(package).resolve() in (Path(p).resolve() for p in locations if p):
        return
    pytest.fail(
        f"cannot start a Tallyring ring: {', '.join(map(str, locations)) or 'another module'}"
        f" shadows Tallyring's package {package!r}; rename it or move it into a package",
        pytrace=False,
    )
