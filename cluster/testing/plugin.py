"""The former location of the pytest plugin, which is now `pytest_tallyring`.

Editable installs of 0.2.0 load this module in every pytest run and cannot import the new one, so it
defines the fixtures itself. It imports the ring only on first use.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import ExitStack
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
    from cluster.testing.ring import Ring  # noqa: PLC0415 -- see the module docstring

    return Ring(*args, **options)
