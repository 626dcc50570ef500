"""PostgreSQL baseline: counts match results once by key, with an outbox.

That is what a team would build without Tallyring: one transaction inserts the keys, adds what was
new to the totals, and notes the new totals for whatever fills the ranks.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
import sys
import time
from contextlib import AsyncExitStack
from dataclasses import dataclass
from pathlib import Path

from bench.postgres_service import TIE_BITS, WINDOWS
from bench.rank_servers import Server, start_server
from bench.workload import SCORE_STEP, SCORES, call
from cluster.local_ring.agent import free_port

# Debian keeps the server's programs out of the path.
PLACES = "/usr/lib/postgresql/*/bin"
SUPERUSER = "postgres"
START_S = 60.0
SCHEMA = """
CREATE TABLE results (player text COLLATE "C", match text COLLATE "C", points int, ended_ms bigint);
CREATE TABLE totals (player text COLLATE "C", span int, points bigint, reached_ms bigint)
    WITH (fillfactor = 85);
CREATE TABLE outbox (id bigserial PRIMARY KEY, player text, body jsonb);
CREATE TABLE rank_outbox (
    id bigserial PRIMARY KEY, player text, scores bigint[], reached_ms bigint
);
INSERT INTO totals
    SELECT 'm' || lpad((number / 3)::text, 8, '0'), 1 + number % 3,
        1 + (number / 3)::bigint * {score_step} % {scores}, 0
    FROM generate_series(0, 3 * {players} - 1) number;
INSERT INTO results
    SELECT 'm' || lpad((number % {players})::text, 8, '0'), 'old-' || number, 1, 0
    FROM generate_series(1, {keys}) number;
ALTER TABLE totals ADD PRIMARY KEY (player, span);
ALTER TABLE results ADD PRIMARY KEY (player, match) WITH (fillfactor = 70);
VACUUM ANALYZE totals, results;
CHECKPOINT;
"""
SETTINGS = {
    "listen_addresses": "",
    "shared_buffers": "512MB",
    "maintenance_work_mem": "512MB",
    "max_wal_size": "4GB",
    "jit": "off",
    "plan_cache_mode": "force_generic_plan",
    "enable_seqscan": "off",  # the outbox is empty whenever a plan is made
}
FILL_RANKS = """
for n = ARGV[1], ARGV[2] - 1 do
    local score = (1 + n * ARGV[3] % ARGV[4]) * 2 ^ ARGV[5]
    redis.call('ZADD', KEYS[1], score, string.format('m%08d', n))
end
"""
FILL_STEP = 100_000
RESULTS = """
\\set first random(1, 9000000000000000)
BEGIN;
WITH new AS (
    INSERT INTO results
    SELECT
        'm' || lpad(floor(random() * {players})::text, 8, '0'),
        :first || '-' || i, floor(random() * 100)::int, 1
    FROM generate_series(1, {size}) i
    ON CONFLICT DO NOTHING RETURNING player, points
), added AS (
    SELECT player, sum(points) points FROM new GROUP BY player ORDER BY player
), told AS (
    INSERT INTO totals
    SELECT player, span, points, 1 FROM generate_series(1, 3) span, added ORDER BY 1, 2
    ON CONFLICT (player, span)
    DO UPDATE SET points = totals.points + excluded.points, reached_ms = excluded.reached_ms
    RETURNING span, player, totals.points
)
INSERT INTO outbox (player, body)
SELECT player, jsonb_object_agg(span, points) FROM told GROUP BY player;
COMMIT;
"""


@dataclass(frozen=True, slots=True)
class Postgres:
    """A running server that holds players and keys, and the service in front of it."""

    programs: Path
    folder: Path
    port: int
    players: int
    service_port: int
    pids: tuple[int, ...]  # of the service and the server
    valkey: Server

    async def drain(self) -> float:
        """Wait until the service's Valkey has all results; returns the seconds that took."""
        began = time.monotonic()
        await call(f"http://127.0.0.1:{self.service_port}/drained")
        return time.monotonic() - began

    async def checkpoint(self) -> None:
        """Write all changed pages to disk."""
        await call(f"http://127.0.0.1:{self.service_port}/checkpoint", "POST")

    def results_per_s(self, size: int, clients: int, seconds: float) -> float:
        """Results a second, `size` in a transaction."""
        script = self.folder / f"results-{size}.sql"
        script.write_text(RESULTS.format(players=self.players, size=size))
        output = _run(
            *(self.programs / "pgbench", "-n", "-M", "prepared", "-f", script),
            *("-c", str(clients), "-T", str(max(1, round(seconds)))),
            *("-h", self.folder, "-p", str(self.port), "-U", SUPERUSER, "postgres"),
        )
        match = re.search(r"tps = ([0-9.]+)", output)
        assert match is not None, output
        return float(match[1]) * size


async def start_postgres(
    stack: AsyncExitStack, folder: Path, players: int, keys: int
) -> Postgres | None:
    """Start and fill the server, its service and a Valkey; None if PostgreSQL is not installed."""
    programs, port, service_port = find_programs(), free_port(), free_port()
    if programs is None:
        return None
    schema = SCHEMA.format(players=players, keys=keys, score_step=SCORE_STEP, scores=SCORES)
    server_pid = await asyncio.to_thread(_start, stack, programs, folder, port, schema)
    valkey = await start_server(stack, folder / "valkey", "--save", "")
    for window in WINDOWS:
        for first in range(0, players, FILL_STEP):
            last = min(first + FILL_STEP, players)
            await valkey.ask(
                "EVAL", FILL_RANKS, 1, window, first, last, SCORE_STEP, SCORES, TIE_BITS
            )
    dsn = f"postgresql://{SUPERUSER}@/postgres?host={folder}&port={port}"
    service = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "bench.postgres_service", str(service_port), dsn, valkey.url
    )
    stack.push_async_callback(service.wait)
    stack.callback(service.kill)
    started = Postgres(
        programs, folder, port, players, service_port, (service.pid, server_pid), valkey
    )
    async with asyncio.timeout(START_S):
        await started.drain()
    return started


def find_programs() -> Path | None:
    """Return the folder of PostgreSQL's server programs; None if they are not installed."""
    path = os.pathsep.join([*map(str, sorted(Path("/").glob(PLACES[1:]))), os.environ["PATH"]])
    pgbench = shutil.which("pgbench", path=path)
    return None if pgbench is None else Path(pgbench).resolve().parent


def _start(stack: AsyncExitStack, programs: Path, folder: Path, port: int, schema: str) -> int:
    """Start a new server and run the schema's statements; returns its process id."""
    folder.mkdir(parents=True)
    if os.geteuid() == 0:  # which PostgreSQL refuses to run as
        shutil.chown(folder, SUPERUSER)
        for parent in folder.parents[:2]:
            parent.chmod(parent.stat().st_mode | 0o011)
    data = folder / "data"
    _run(programs / "initdb", "-D", data, "-A", "trust", "-U", SUPERUSER)
    settings = " ".join(f"-c {name}={value}" for name, value in SETTINGS.items())
    control = programs / "pg_ctl", "-D", data, "-w", "-l", folder / "log"
    _run(*control, "-o", f"-p {port} -k {folder} {settings}", "start")
    stack.callback(_run, *control, "-m", "immediate", "stop")
    shell = programs / "psql", "-h", folder, "-p", str(port), "-U", SUPERUSER, "-q"
    for statement in filter(str.strip, schema.split(";")):
        _run(*shell, "-c", statement, "postgres")
    return int((data / "postmaster.pid").read_text().split()[0])


def _run(*command: Path | str) -> str:
    """Run one of PostgreSQL's programs; returns what it says."""
    user = SUPERUSER if os.geteuid() == 0 else None
    ended = subprocess.run(
        command, check=True, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True, user=user
    )
    return ended.stdout
