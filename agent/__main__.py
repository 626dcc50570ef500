"""`python -m agent --config FILE` runs one agent until it gets SIGTERM or SIGINT."""

from __future__ import annotations

import argparse
import sys
from pathlib import Path

from agent.errors import ConfigError, StoreError
from agent.host.processes import CANNOT_START
from agent.host.standard_error import mark_plain_text_as_errors
from agent.supervisor import run


def main(arguments: list[str] | None = None) -> int:
    """Run the agents of this machine; the exit code is 0 after a clean stop, else 2."""
    mark_plain_text_as_errors()
    parser = argparse.ArgumentParser(prog="python -m agent", description=__doc__)
    parser.add_argument(
        "--config", type=Path, required=True, help="path to the TOML configuration file"
    )
    try:
        return run(parser.parse_args(arguments).config)
    except (ConfigError, StoreError) as error:
        sys.stderr.write(f"tallyring: {error}\n")
        return CANNOT_START


if __name__ == "__main__":
    sys.exit(main())
