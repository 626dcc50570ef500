"""Play the puzzle on two temporary local regions, against simulated players."""

import logging
import os
import random
import secrets
import signal
import sys
from argparse import ArgumentParser
from contextlib import chdir, suppress
from datetime import timedelta
from tempfile import TemporaryDirectory
from threading import Event, Thread

from tallyring import Entry
from werkzeug.serving import make_server

from cluster.testing.ring import Ring

BOTS = {f"bot-{number}": f"Bot {number}" for number in range(1, 1601)}


def play(ring: Ring, port: int) -> None:
    """Add the bots' last days, serve the game, and stop and start regions on request."""
    os.environ["REGIONS"] = " ".join(map(ring.url, ring.regions))
    os.environ["SECRET_KEY"] = secrets.token_hex()
    from app import app  # noqa: PLC0415 -- these read the variables above
    from scores import DAY, FIRST_ZONE, create_boards, game, start_of  # noqa: PLC0415

    with make_server("127.0.0.1", port, app, threaded=True) as server, game:
        create_boards(DAY | {"grace": "7d"})  # accepts past days until the update below
        game.set_profiles(BOTS)
        for days_ago in range(5):
            day = ring.now.astimezone(FIRST_ZONE).date() - timedelta(days=days_ago)
            times = {bot: round(30 + random.lognormvariate(5, 0.7), 1) for bot in BOTS}
            game.write(*(Entry("times", bot, score=times[bot], at=start_of(day)) for bot in BOTS))
            game.write(*(Entry("likes", str(day), actor=bot) for bot in BOTS if times[bot] < 120))
        game.update("times", windows=[DAY])
        ring.converge()
        Thread(target=server.serve_forever, daemon=True).start()
        print(f"Play at http://127.0.0.1:{server.port}/ (console: {ring.url('us')}/)")
        print("Enter eu or us to stop or restart that region. Ctrl-C quits.", flush=True)
        for region in map(str.strip, sys.stdin):
            if region in ring.regions:
                (ring.stop if region in ring.running else ring.start)(region)
            else:
                print("Enter only the region's name: eu or us.")
            print("Running:", ", ".join(ring.running) or "no region", flush=True)
        Event().wait()


if __name__ == "__main__":
    parser = ArgumentParser(description=__doc__)
    parser.add_argument("--port", type=int, default=8000)
    port = parser.parse_args().port
    logging.getLogger("werkzeug").setLevel(logging.WARNING)
    signal.signal(signal.SIGTERM, signal.default_int_handler)
    ring = Ring(settings={"agent": {"clock": "system"}, "keeping": {"clock_settle_s": 1}})
    with suppress(KeyboardInterrupt), ring, TemporaryDirectory() as folder, chdir(folder):
        play(ring, port)
