"""On one machine, a command that reports success has left a service that runs and can restore."""

import asyncio
import shlex
import time
from functools import partial
from typing import NamedTuple

import pytest

from tests.integration.machines.fleet import installation
from tests.integration.machines.game import Game, url_of
from tests.integration.machines.guide import CHECK, first_backups, time_in
from tests.integration.machines.machine import Machine
from tests.unit.documents import page
from tests.waiting import eventually

pytestmark = pytest.mark.timeout(600)
BACKUPS = "/mnt/backups"
PREPARE = f"tallyring ring init eu=eu.example.com --backup {BACKUPS} --dir ~/ring"
INSTALL = installation("eu")
STATUS = CHECK.partition(" --url https://us")[0]
CONFIG = "/etc/tallyring/agent.toml"
FINGERPRINT = "sudo find /etc/tallyring /etc/systemd/system -type f -exec sha256sum {} + | sort"
# A second disk, which can be absent at boot. The mount point beneath it is writable for everyone.
ADD_DISK = f"""sudo install -d /srv/disk; sudo install -d -m 777 {BACKUPS}
    echo '/srv/disk {BACKUPS} none bind,nofail 0 0' | sudo tee /etc/fstab
    sudo systemctl daemon-reload"""
BREAK_DISK = "sudo sed -i.bak 's/none bind,/unknown /' /etc/fstab"
MOUNT_DISK = f"sudo cp /etc/fstab.bak /etc/fstab; sudo mount {BACKUPS}"


class Region(NamedTuple):
    workstation: Machine
    eu: Machine
    game: Game


async def install(fleet, options="", on_machine="true"):
    workstation, eu = await fleet.boot("workstation", "eu")
    await eu.run(on_machine)
    async with first_backups(BACKUPS, eu):
        await workstation.run(f"{PREPARE} {options}\n{INSTALL}")
    game = Game(workstation, url_of("eu"))
    await game.define()
    await game.add(game.urls, "ann", 110)
    await workstation.until_succeeds(STATUS, "Healthy")
    return Region(workstation, eu, game)


async def test_the_installer_changes_nothing_after_a_mistake(fleet):
    workstation, eu, game = await install(fleet)
    modes = await eu.run("sudo find /etc/tallyring -type f ! -name .installed -printf '%m%u\n'")
    assert set(modes.split()) == {"600tallyring"}
    await workstation.run("cp -a ring original")
    before = await eu.run(FINGERPRINT)
    for mistake, error in (
        (
            "sed -i '2a reader = 2' eu/agent.toml",
            "unknown setting (agent.toml, line 3)",
        ),
        ("echo 'scopes = [' >> tokens.toml", "auth.tokens_file"),
        ("cp ca.key eu.key", "tls."),
        ("""sed -i 's/^region.*/region = "us"/' eu/agent.toml""", "another region"),
        ("""sed -i 's|"tokens.toml"|"/root/tokens.toml"|' eu/agent.toml""", "Permission denied"),
    ):
        assert error in await workstation.fail(f"cd ring; {mistake}\n{INSTALL}")
        assert await eu.run(FINGERPRINT) == before
        await workstation.run("rm -r ring; cp -a original ring")
    assert "rsync -L" in await eu.fail("ln -sf ../eu.key eu/eu.key; sudo sh eu/install.sh")
    await eu.run("rm -r eu; sudo chmod o-x /opt/tallyring/lib")
    assert "chmod -R go+rX" in await workstation.fail(INSTALL)
    await eu.run("sudo chmod -R go+rX /opt/tallyring")
    assert await eu.run(FINGERPRINT) == before

    await eu.run("sudo tallyring token prometheus --revoke /etc/tallyring/tokens.toml")
    await workstation.run("""echo 'keep = "30d"' >> ring/eu/agent.toml""")
    assert "tokens.toml was changed" in await workstation.fail(INSTALL)
    await workstation.run("ssh eu sudo cat /etc/tallyring/tokens.toml > ring/tokens.toml")
    assert "systemctl restart" in await workstation.run(INSTALL)
    await eu.run("sudo systemctl restart tallyring")
    await game.until_exact()

    await eu.run("sudo systemctl stop tallyring")
    assert "not running" in await workstation.run(INSTALL)
    assert (await eu.service())["ActiveState"] == "inactive"


async def test_a_first_installation_fails_with_its_agent_and_can_be_repeated(fleet):
    workstation, eu = await fleet.boot("workstation", "eu")
    await eu.run("sudo systemd-run --unit=other python3 -m http.server 7401 -d /var/empty")
    await eu.until_succeeds("ss -ltn", ":7401")
    assert "Address already in use" in await workstation.fail(f"{PREPARE}\n{INSTALL}")
    await eu.run("sudo systemctl stop other")
    await workstation.run(INSTALL)
    assert (await eu.service())["ActiveState"] == "active"
    await workstation.until_succeeds(STATUS, "Healthy")


@pytest.mark.parametrize("layout", ["", "--shards 2 --readers 1"])
async def test_a_failed_start_fails_and_a_slow_one_is_awaited(fleet, layout):
    _, eu, game = await install(fleet, layout)
    restart = "sudo systemctl restart tallyring"

    await eu.fail(f"sudo sed -i.bak '2a reader = 2' {CONFIG}; {restart}")
    assert "tallyring.service" in await eu.run("systemctl --failed")
    assert "agent.toml, line 3" in await eu.journal("-p err")
    await eu.run(f"sudo mv {CONFIG}.bak {CONFIG}; {restart}; sudo systemctl stop tallyring")

    # With shards, only the last one fails.
    database = (await eu.run("sudo find /var/lib/tallyring -name tallyring.db | sort")).split()[-1]
    await eu.fail(f"sudo chown root: {database}; {restart}")
    await eu.run(f"sudo chown tallyring: {database}")
    await game.until_exact()  # systemd has tried again

    # An agent waits for the lock that a flush process holds on its folder.
    folder = database.rpartition("/")[0]
    await eu.run(f"""sudo systemctl stop tallyring
        echo DefaultTimeoutStartSec=2 | sudo tee -a /etc/systemd/system.conf
        sudo systemctl daemon-reexec
        sudo systemd-run --unit=flush flock --shared {folder} sleep infinity""")
    start = asyncio.create_task(eu.run(restart))
    await eu.until_succeeds("sudo journalctl -u tallyring", "waiting_for_flush_process")
    await asyncio.sleep(4)
    assert not start.done()
    await eu.run("sudo systemctl stop flush")
    await start
    await game.until_exact()


@pytest.mark.parametrize("layout", ["", "--shards 2 --readers 1"])
async def test_a_restore_by_root_leaves_a_service_that_can_restore(fleet, layout):
    workstation, eu, game = await install(fleet, layout)
    restarted_s = time.time()
    async with first_backups(BACKUPS, eu):
        await eu.run("sudo systemctl restart tallyring")
    assert await eu.journal(f"-p warning -t tallyring --since @{restarted_s}") == ""
    good_time = time_in(0)
    await game.add(game.urls, "ann", 5_000)
    async with first_backups(BACKUPS, eu):
        await eu.run(f"""sudo systemctl stop tallyring
            sudo mv -T /var/lib/tallyring/data /var/lib/tallyring/data.old
            sudo tallyring restore {BACKUPS} {good_time} --config {CONFIG}
            sudo systemctl start tallyring""")
    game.totals["ann"] = 110
    await game.until_exact()
    assert await eu.run(f"sudo find {BACKUPS} /var/lib/tallyring ! -user tallyring") == ""

    await workstation.until_succeeds(STATUS, "Healthy")
    await game.add(game.urls, "bob", 7)
    await eu.run("""sudo systemctl stop tallyring
        sudo rm -r /var/lib/tallyring/data
        sudo systemctl start tallyring""")
    await game.until_exact()


async def test_a_region_serves_while_its_backup_mount_is_missing(fleet):
    workstation, eu, game = await install(fleet, on_machine=ADD_DISK)
    await eu.run(BREAK_DISK)
    await eu.shut_down()
    await eu.boot()
    assert not await eu.succeeds(f"mountpoint {BACKUPS}")
    await game.until_serves(game.urls[0])

    async def has_alarm():
        code, output = await workstation.attempt(STATUS)
        return (code == 1 and "backup" in output and "not mounted" in output) or output

    await eventually(has_alarm, equals=True, poll_s=1)
    await workstation.run(INSTALL)
    assert await eu.run(f"sudo ls -A {BACKUPS}") == ""

    await eu.run(MOUNT_DISK)
    await workstation.until_succeeds(STATUS, "Healthy")
    assert (await eu.service())["NRestarts"] == "0"

    # An agent without data must not take the empty mount point for a ring without backups.
    await eu.run(f"""sudo systemctl stop tallyring
        sudo umount {BACKUPS}
        sudo rm -r /var/lib/tallyring/data""")
    await eu.fail("sudo systemctl start tallyring")
    assert await eu.run(f"sudo ls -A {BACKUPS}") == ""
    await eu.run(MOUNT_DISK)
    await eventually(partial(game.scores, game.urls[0]), equals=game.totals, poll_s=0.5)


async def test_a_separate_readers_start_reports_its_outcome(fleet):
    _, eu, game = await install(fleet)
    unit = page("deploy/tallyring-reader.service")
    await eu.run(f"echo {shlex.quote(unit)} > /etc/systemd/system/tallyring-reader.service", "root")
    await eu.fail("sudo systemctl start tallyring-reader")  # it cannot use the embedded Valkey

    await eu.run("""sudo systemctl set-environment TALLYRING_REDIS_URL=redis://127.0.0.1:6379
        sudo systemctl restart tallyring-reader""")
    assert (await eu.run("ss -Hltn sport = :7501")).count("LISTEN") == 2
    await game.add(url_of("eu", 7501), "bob", 7)
    await game.until_exact()


@pytest.mark.parametrize("layout", ["", "--shards 2 --readers 1"])
async def test_the_service_survives_the_signals_of_log_rotation(fleet, layout):
    _, eu, game = await install(fleet, layout)
    main_pid, warnings = (await eu.service())["MainPID"], await eu.journal("-p warning")
    async with game.playing():
        for name in ("HUP", "USR1", "USR2"):
            await eu.run(f"sudo systemctl kill --signal={name} tallyring")
            await game.until_serves(game.urls[0])
    assert (await eu.service())["MainPID"] == main_pid
    assert await eu.journal("-p warning") == warnings
