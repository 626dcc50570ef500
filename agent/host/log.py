"""Configures the log of the agent's and the readers' processes."""

from __future__ import annotations

import logging

import structlog

from agent.host.standard_error import EventLog


def configure_logging(level: str) -> None:
    """Write each event of at least this level as one line of JSON to standard error."""
    log = EventLog()
    log.include_libraries()
    structlog.configure(
        processors=[
            structlog.contextvars.merge_contextvars,
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            structlog.processors.format_exc_info,
            lambda _logger, _method, fields: log.line(fields),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(getattr(logging, level.upper())),
        logger_factory=structlog.WriteLoggerFactory(log.stream),
        cache_logger_on_first_use=True,
    )
