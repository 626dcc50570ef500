"""A ring of the previous release is upgraded and rolled back with the commands of upgrade.md."""

import pytest

from tests.integration.machines.fleet import CURRENT, RELEASED, blocks, installation
from tests.integration.machines.guide import AWS_VARIABLES, CHECK, follow_guide, time_in

(UPGRADE,) = blocks("upgrade", "Upgrade a machine")
(REFRESH,) = blocks("upgrade", f"From {RELEASED.rpartition('.')[0]}")
LIST, LAG, RESTORE = blocks("upgrade", "Roll back")
(BACK_UP,) = blocks("runbook", "Back up")
CREDENTIALS = AWS_VARIABLES + CHECK.splitlines(keepends=True)[0]
CONFIG = "/etc/tallyring/agent.toml"
WITHOUT_TLS = "/^cert_file/d; /^key_file/d; s/https:/http:/g"


@pytest.mark.timeout(1200)
async def test_upgrade_and_rollback_keep_exact_totals(fleet):
    ring = await follow_guide(fleet, RELEASED)
    workstation, eu, us, game = ring
    async with game.playing():
        await workstation.run(BACK_UP)
    before_upgrade = time_in(0)

    (install,) = blocks("install", "From a Git URL")
    await workstation.run(install + REFRESH)
    process_id = (await eu.service())["MainPID"]
    await eu.run(f"sudo sed -i.kept '{WITHOUT_TLS}' {CONFIG}")
    assert "tls.allow_plaintext" in await eu.fail(UPGRADE)
    assert (await eu.service())["MainPID"] == process_id
    assert RELEASED in await eu.run("/opt/tallyring/bin/tallyring --version")
    await eu.run(f"sudo mv {CONFIG}.kept {CONFIG}")
    for machine in (eu, us):
        async with game.playing():
            await machine.run(UPGRADE)
        assert RELEASED not in await machine.run("/opt/tallyring/bin/tallyring --version")
        assert (await machine.service())["NRestarts"] == "0"
    for machine in (eu, us):
        async with game.playing():
            await workstation.run(installation(machine.name))
            await machine.run("sudo systemctl restart tallyring")
    await ring.until_healthy()

    assert RELEASED in await workstation.run(CREDENTIALS + LIST + LAG)
    without_start = UPGRADE.replace(CURRENT, RELEASED).replace("systemctl start tallyring", "")
    await eu.run(without_start)
    await eu.run(RESTORE.replace("2026-11-30T14:05:00Z", before_upgrade))
    await eu.run("sudo systemctl start tallyring")
    assert RELEASED in await eu.run("tallyring --version")
    await game.until_exact()
    await game.until_serves(game.urls[0])
    await ring.until_healthy()
