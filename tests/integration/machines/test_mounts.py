"""Under systemd, no state of the backup mount keeps a region down or hides missing backups."""

import pytest

from tests.integration.machines.fleet import installation
from tests.integration.machines.game import Game, url_of
from tests.integration.machines.guide import CHECK, until_backed_up
from tests.unit.documents import fences, page, sections

pytestmark = pytest.mark.timeout(600)
MOUNT, BACKUPS = "/mnt/nas", "/mnt/nas/tallyring"
INSTALL = installation("eu")
STATUS = CHECK.partition(" --url https://us")[0]
DROP_IN = "/etc/systemd/system/tallyring.service.d/backup-folder.conf"
RESTART = "sudo timeout 60 systemctl restart tallyring"
# A backup is overdue after three intervals.
SHORT_INTERVALS = """echo 'upload_every = "1s"\nfull_every = "8s"' >> ring/eu/agent.toml"""
UNIT_OF_0_9 = "sed -i 's/^X-BackupFolder=/ReadWritePaths=-/' ring/eu/tallyring.service"


class Storage:
    """A FUSE mount. Killing its daemon leaves a dead mount, and stopping it a silent one."""

    def __init__(self, machine, point, unit="nas"):
        self._machine, self._point, self._unit = machine, point, unit

    async def mount(self, disk="/srv/disk"):
        await self._machine.run(f"""sudo install -d {disk} {self._point}
            sudo systemd-run --collect --unit={self._unit} bindfs -f {disk} {self._point}""")
        await self._machine.until_succeeds(f"mountpoint {self._point}")

    async def unmount(self):
        await self._machine.run(f"""sudo umount --lazy {self._point}
            sudo systemctl kill --signal=KILL {self._unit} || true""")
        await self._machine.until_succeeds(f"! systemctl status {self._unit}")

    async def signal(self, name):
        await self._machine.run(f"sudo systemctl kill --signal={name} {self._unit}")


async def install(workstation, eu, backups=BACKUPS, edit="true"):
    await workstation.run(f"""tallyring ring init eu=eu.example.com --backup {backups} --dir ~/ring
        {edit}
        {INSTALL}""")
    game = Game(workstation, url_of("eu"))
    await game.define()
    await game.add(game.urls, "ann", 110)
    await until_backed_up(backups, eu)
    await workstation.until_succeeds(STATUS, "Healthy")
    return game


async def until_problem(workstation, *parts):
    await workstation.until_succeeds(f"{STATUS} || echo failed", "failed", *parts)


async def restore_from_backups(workstation, eu, game):
    """Prove that the store has every write that `status` reports as uploaded."""
    await game.add(game.urls, "bob", 7)
    await workstation.until_succeeds(STATUS, "Healthy", "all writes are uploaded")
    await eu.run("""sudo systemctl kill --signal=KILL tallyring
        sudo systemctl stop tallyring
        sudo rm -r /var/lib/tallyring/data
        sudo systemctl start tallyring""")
    await game.until_exact()


async def writable_folders(eu):
    """Which of some folders that are open to everyone the agent's sandbox lets it change."""
    folders = "/etc/open /mnt/open /opt/open /srv/open /usr/open /var/open"
    output = await eu.run(f"""sudo install -d -m 777 {folders}
        for folder in {folders}; do
          sudo nsenter --mount --target "$(systemctl show --value -p MainPID tallyring)" \\
            touch $folder/file 2>/dev/null && echo $folder || true
        done""")
    return {folder.split("/")[1] for folder in output.split()}


async def settings_of_drop_in(eu):
    text = await eu.run(f"grep -v '^#' {DROP_IN}")
    return text.replace('"', "").splitlines()


def manual_drop_in():
    (fence,) = fences(sections(page("docs/operations/backups.md"), 2)["A folder under systemd"])
    return fence.body.splitlines()


@pytest.mark.parametrize(
    ("point", "backups", "writable"),
    [(MOUNT, "/srv/link/tallyring", {"mnt"}), ("/backups", "/backups", {"mnt", "srv"})],
)
async def test_a_region_restarts_while_its_mount_is_dead_or_silent(fleet, point, backups, writable):
    workstation, eu = await fleet.boot("workstation", "eu")
    await (storage := Storage(eu, point)).mount()
    await eu.run(f"echo '/srv/disk {point} fuse.bindfs noauto 0 0' | sudo tee /etc/fstab")
    await eu.run(f"sudo ln -s ..{point} /srv/link")
    game = await install(workstation, eu, backups, SHORT_INTERVALS)
    assert await writable_folders(eu) == writable

    await storage.signal("KILL")
    await eu.until_succeeds(f"! sudo stat {backups}")
    await workstation.run(INSTALL)
    await eu.run(RESTART)
    await game.until_serves(game.urls[0])
    await until_problem(workstation, "backups of eu are failing", "umount --lazy")
    await storage.unmount()
    await storage.mount()
    await workstation.until_succeeds(STATUS, "Healthy")

    await storage.signal("STOP")
    await workstation.run(INSTALL)
    await eu.run(RESTART)
    await game.until_serves(game.urls[0])
    await until_problem(workstation, "backups of eu are overdue", "its mount")
    await storage.signal("CONT")
    await restore_from_backups(workstation, eu, game)


async def test_a_region_restarts_while_its_uploads_cannot_be_killed(fleet):
    """A daemon that has accepted a request, and waits for its server, blocks even SIGKILL."""
    workstation, eu = await fleet.boot("workstation", "eu")
    await (server := Storage(eu, "/srv/server", "server")).mount()
    await Storage(eu, MOUNT).mount("/srv/server")
    game = await install(workstation, eu, edit=SHORT_INTERVALS)

    await server.signal("STOP")
    try:
        await game.add(game.urls, "ann", 1)
        await until_problem(workstation, "backups of eu are overdue")
        await eu.run(RESTART)
        await game.until_serves(game.urls[0])
        assert "last_backup_upload_failed" in await eu.journal()
        assert "D" in await eu.run("ps -o state= -u tallyring")
    finally:
        await server.signal("CONT")
    await restore_from_backups(workstation, eu, game)


async def test_a_restored_region_starts_while_its_mount_is_silent(fleet):
    """Its merge of the other backups has to wait, in a way that blocks no start or stop."""
    workstation, eu = await fleet.boot("workstation", "eu")
    await (storage := Storage(eu, MOUNT)).mount()
    game = await install(workstation, eu, edit=SHORT_INTERVALS)
    await eu.run(f"""sudo systemctl stop tallyring
        sudo tallyring restore {BACKUPS} latest --config /etc/tallyring/agent.toml""")

    await storage.signal("STOP")
    try:
        for _ in range(2):
            await eu.run(RESTART)
            await game.until_serves(game.urls[0])
        await until_problem(workstation, "backups of eu are overdue")
    finally:
        await storage.signal("CONT")
    await restore_from_backups(workstation, eu, game)


async def test_backups_follow_a_replaced_mount_after_a_refresh(fleet):
    workstation, eu = await fleet.boot("workstation", "eu")
    await eu.run(f"""sudo install -d -o root /srv/first /srv/second /srv/third {MOUNT}
        sudo useradd --system tallyring
        sudo install -d -o tallyring /srv/first/tallyring /srv/second/tallyring
        sudo mount --bind /srv/first {MOUNT}""")
    game = await install(workstation, eu, edit=UNIT_OF_0_9)

    # The old unit keeps the previous file system, which the agent must notice.
    await eu.run(f"sudo umount {MOUNT}; sudo mount --bind /srv/second {MOUNT}")
    await until_problem(workstation, f"{MOUNT} was mounted again", "restart the agent")
    output = await workstation.run(f"tallyring ring refresh --dir ~/ring\n{INSTALL}")
    assert "systemctl restart" in output
    await eu.run(RESTART)
    await until_backed_up(BACKUPS, eu)
    assert await settings_of_drop_in(eu) == manual_drop_in()
    assert "systemctl restart" not in await workstation.run(INSTALL)

    await eu.run(f"sudo umount {MOUNT}; sudo mount --bind /srv/third {MOUNT}")
    advice = f"sudo install -d -o tallyring {BACKUPS}"
    await until_problem(workstation, advice)
    await eu.run(advice)
    await restore_from_backups(workstation, eu, game)


async def test_a_local_folder_is_the_only_exception_to_the_sandbox(fleet):
    workstation, eu = await fleet.boot("workstation", "eu")
    await eu.run("sudo install -d /var/backups/store; sudo ln -s /var/backups/store /srv/backups")
    game = await install(workstation, eu, "/srv/backups")
    assert await writable_folders(eu) == set()

    await eu.run(f"sudo rm {DROP_IN}; sudo systemctl daemon-reload; {RESTART}")
    await until_problem(workstation, "Read-only file system", "install this machine's folder")
    await workstation.run(f"tallyring ring refresh --dir ~/ring\n{INSTALL}")
    await eu.run(RESTART)
    await restore_from_backups(workstation, eu, game)
