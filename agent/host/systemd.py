"""Tells systemd when a service of `Type=notify` has started. See sd_notify(3).

An agent has started once it responds to requests, not once it has reached a seed. Otherwise the
first machine's installation would wait for the second's.
"""

from __future__ import annotations

import os
import socket

INVALID_CONFIGURATION = os.EX_CONFIG  # the units' RestartPreventExitStatus


def awaits_start() -> bool:
    """Whether `systemctl start` waits for `report_started`, and fails if this process exits."""
    return bool(os.environ.get("NOTIFY_SOCKET"))


def report_started() -> None:
    """Call it in the main process, once the service responds to requests."""
    if not awaits_start():
        return
    address = os.environ.pop("NOTIFY_SOCKET")
    if address.startswith("@"):  # the abstract namespace
        address = f"\0{address[1:]}"
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as connection:
            connection.sendto(b"READY=1", address)
    except OSError as error:  # the variable may be inherited from an unrelated service
        import structlog  # noqa: PLC0415 -- commands import this module before their slow imports

        structlog.get_logger().warning("start_not_reported", error=str(error))
