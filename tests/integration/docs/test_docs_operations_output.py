"""The operations pages show what `status`, `backups list` and `restore --dry-run` really print."""

from cluster.commands.common import terminal
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.unit.documents import fences, page, sections
from tests.unit.shown_output import assert_shown
from tests.waiting import eventually


async def until_shown(ring, name, heading, *arguments, exit_code=0):
    """Repeat a command until it prints the section's output, with the manual's addresses."""
    section = sections(page(f"docs/operations/{name}.md"), 2)[heading]
    (shown,) = (fence.body for fence in fences(section) if fence.info == "text")

    async def mismatch():
        result = await Cli().call(*arguments)
        real = result.output
        for region, agent in ring.agents.items():
            real = real.replace(agent.url, f"https://{region}.example.com:7401")
            real = real.replace(f"127.0.0.1:{agent.port}", f"{region}.example.com:7401")
            real = real.replace(str(agent.data_dir), "/var/lib/tallyring/data")
        try:
            assert_shown(shown, real)
        except AssertionError as error:
            return str(error)
        return result.exit_code

    await eventually(mismatch, equals=exit_code, poll_s=0.2)


async def until_backed_up(agent):
    async def is_uploaded():
        output = (await Cli(agent).call("status")).output
        return "all writes are uploaded" in output and "none known" not in output

    await eventually(is_uploaded, poll_s=0.2)


async def test_pages_show_a_healthy_ring_its_backups_and_an_outage(tmp_path, monkeypatch):
    store = tmp_path / "store"
    store.mkdir()
    monkeypatch.setattr(terminal, "ENDLESS", 110)  # wrap sentences as a terminal does
    backup = {"to": str(store), "continuous": True, "upload_every": "1s", "full_every": "7d"}
    settings = {"ring": {"shards": 1}, "backup": backup}
    monkeypatch.delenv("TALLYRING_RING_SHARDS", raising=False)
    async with LocalRing(["eu"], folder=tmp_path / "ring", settings=settings) as ring:
        eu = ring["eu"]
        await Cli(eu).says("board", "define", "points", "--rule", "sum")
        await Cli(eu).says("add", "points", "ann", 30)
        await until_backed_up(eu)  # before `us` starts, which fixes the order of the list
        us = await ring.add("us")

        status = "status", "--url", eu.url
        await until_shown(ring, "production", "3. Check the ring", *status, "--url", us.url)
        await until_shown(ring, "monitoring", "Check the status", *status)
        await until_shown(ring, "backups", "List and verify", "backups", "list", store)

        await ring.stop("us")
        await Cli(eu).says("add", "points", "bob", 20)
        restore = "restore", store, "latest", "--config", us.config, "--dry-run"
        await until_shown(ring, "backups", "Restore", *restore)
        # An idle wait: a peer is down only after 30 seconds.
        await until_shown(ring, "runbook", "Regional outage", *status, exit_code=1)
