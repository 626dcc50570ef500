"""Every procedure of the runbook runs as typed on the production guide's machines."""

import re
from functools import partial
from pathlib import Path

import pytest

from tests.integration.machines.fleet import blocks
from tests.integration.machines.game import url_of
from tests.integration.machines.guide import (
    ADD,
    AWS_VARIABLES,
    CHECK_ADDED,
    first_backups,
    follow_guide,
    time_in,
)
from tests.unit.documents import page, sections
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(900)
SET_UP = AWS_VARIABLES + blocks("runbook")[0]
procedure = partial(blocks, "runbook")
BUCKET = "s3://bucket/prefix"
LAYOUTS = ["", "--shards 2"]


async def run(ring, *scripts):
    return await ring.workstation.run(SET_UP + "".join(scripts))


def test_every_procedure_is_tested():
    headings = sections(page("docs/operations/runbook.md"), 2)
    tested = re.findall(r'procedure\("(.*?)"\)', Path(__file__).read_text())
    assert {heading for heading in headings if procedure(heading)} <= set(tested)


async def test_routine_procedures_lose_no_write(fleet):
    ring = await follow_guide(fleet)
    workstation, eu, us, game = ring
    async with game.playing():
        await run(ring, *procedure("What to restart"))
        await ring.until_healthy()
        await run(ring, *procedure("Check the ring"), *procedure("Back up"))

        secret = "sudo cat /etc/tallyring/ring.secret"
        old_secret = await eu.run(secret)
        add_and_switch, drop = procedure("Rotate the secret")
        await run(ring, add_and_switch)
        await workstation.until_succeeds(SET_UP + drop, "Installed")
        assert old_secret not in await eu.run(secret) == await us.run(secret)

        await run(ring, *procedure("Change an address"))
        await workstation.until_succeeds(f"{SET_UP}tallyring ring status --json", url_of("us2"))
    game.urls[1] = url_of("us2")
    await ring.until_healthy()
    await run(ring, *procedure("Audit and repair"))

    await run(ring, "tallyring counter visits --by 5\n")
    await run(ring, f"tallyring counter visits --by 1000 --url {game.urls[1]}\n")
    await workstation.until_succeeds(f"{SET_UP}tallyring counter visits --json", "1005")
    await run(ring, *procedure("Correct a faulty agent"))
    assert re.search(r'"value": ?5\b', await run(ring, "tallyring counter visits --json"))

    (ap,) = await fleet.boot("ap")
    await run(ring, ADD)
    await workstation.until_succeeds(AWS_VARIABLES + CHECK_ADDED, "Healthy: 3")
    await run(ring, *procedure("Watch a bootstrap"))
    await game.add(url_of("ap"), "ann", 3)
    await run(ring, *procedure("Decommission an agent"))
    await ap.until_succeeds("systemctl show tallyring", "ActiveState=inactive", "State=disabled")
    await game.until_exact()


@pytest.mark.parametrize("layout", LAYOUTS)
async def test_an_agent_recovers_from_a_deleted_or_corrupt_database(fleet, layout):
    ring = await follow_guide(fleet, options=layout)
    _, eu, us, game = ring
    await us.run("sudo systemctl stop tallyring")  # so that only eu's files have these writes
    for member in ("ann", "bob", "cy", "dee"):
        await game.add(game.urls[0], member, 110)
    await eu.run("sudo find /var/lib/tallyring -name 'tallyring.db*' -delete")
    copy, restart, use_copy = procedure("Recover a deleted database")
    await run(ring, copy, restart)
    assert "removed_database_written_back" in await eu.journal()
    await eventually(partial(game.scores, game.urls[0]), equals=game.totals, poll_s=0.2)
    await run(ring, use_copy)
    assert "started_from_backup" not in await eu.journal()
    await eventually(partial(game.scores, game.urls[0]), equals=game.totals, poll_s=0.2)
    await us.run("sudo systemctl start tallyring")
    await game.until_exact()

    await eu.fail("""sudo systemctl stop tallyring
        sudo find /var/lib/tallyring -name tallyring.db -exec shred -n 1 {} +
        sudo systemctl start tallyring""")
    diagnose, start_empty = procedure("Startup failures")
    assert "tallyring.db" in await run(ring, diagnose)
    await run(ring, start_empty)
    await game.until_exact()
    await ring.until_healthy()


@pytest.mark.parametrize("layout", LAYOUTS)
async def test_a_whole_ring_returns_to_an_earlier_time(fleet, layout):
    ring = await follow_guide(fleet, options=layout)
    _, eu, us, game = ring
    await game.add(game.urls[0], "ann", 100)
    await game.add(game.urls[1], "ann", 10)
    await game.until_exact()
    async with first_backups(BUCKET, eu, us):
        for machine in (eu, us):
            await machine.run("sudo systemctl restart tallyring")
    good_time = time_in(0)
    await game.add(game.urls[0], "ann", 5_000)
    await game.until_exact()

    stop, restore, start = procedure("Restore a whole ring")
    await run(ring, stop, "install_folders eu us\n")  # must not start them on the bad data
    assert [(await machine.service())["ActiveState"] for machine in (eu, us)] == ["inactive"] * 2
    async with first_backups(BUCKET, eu, us):
        await run(ring, restore.replace("2026-11-30T14:05:00Z", good_time), start)
    await ring.until_healthy()
    game.totals["ann"] = 110
    await game.until_exact()

    # The ring can restore again, and never returns to what it has abandoned.
    await game.add(game.urls[1], "bob", 7)
    await game.until_exact()
    await run(ring, stop)
    for machine in (eu, us):
        await machine.run("sudo rm -r /var/lib/tallyring/data; sudo systemctl start tallyring")
    await ring.until_healthy()
    await game.until_exact()


@pytest.mark.parametrize("layout", LAYOUTS)
async def test_an_outage_and_the_loss_of_a_region(fleet, layout):
    # Without its peer, a new agent would close no window for ten minutes.
    ring = await follow_guide(fleet, options=layout, settings="[keeping]\nclock_settle_s = 5")
    workstation, _, us, game = ring
    eu_url, us_url = game.urls
    disconnect, connect = "sudo ip link set eth0 down", "sudo ip link set eth0 up"

    async def add_during_partition(board, member, amount):
        await us.run(f"""sudo tallyring add {board} {member} {amount} --token {game.token} \\
            --url https://localhost:7401 --ca-file /etc/tallyring/ca.pem""")

    season = {"name": "season:cup", "start": time_in(-1), "end": time_in(30), "grace": "1s"}
    await game.define("points", windows=[season])
    await run(ring, "tallyring add points ann 100\n")
    await us.run(disconnect)
    await add_during_partition("points", "bob", 200)
    confirm, override, watch, revise = (
        script.replace("day:2026-11-30", "season:cup") for script in procedure("Regional outage")
    )
    await workstation.until_succeeds(f"{SET_UP}! {confirm}", "us is down")
    await workstation.until_succeeds(SET_UP + override, "season:cup")
    final = f"{SET_UP}tallyring final points season:cup"
    await workstation.until_succeeds(final, "ann")
    assert "bob" not in await workstation.run(final)
    await us.run(connect)
    await workstation.until_succeeds(SET_UP + watch)
    await workstation.until_succeeds(f"{SET_UP}tallyring top points --window season:cup", "bob")
    await run(ring, revise)
    await workstation.until_succeeds(final, "ann", "bob")

    await game.add(us_url, "ann", 1)
    await game.until_exact()
    await us.run(disconnect)
    for member in ("ann", "bob", "cy", "dee"):
        await add_during_partition("gems", member, 20)
        game.totals[member] += 20
    await workstation.until_succeeds(SET_UP + "".join(procedure("Remove a dead agent")))
    await us.run(connect)
    assert await game.scores(eu_url) == {"ann": 1}
    await run(ring, *procedure("Import from a removed agent"))
    await eventually(partial(game.scores, eu_url), equals=game.totals, poll_s=0.2)
