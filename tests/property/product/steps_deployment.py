"""Steps of operators, and faults. None of them may change a score."""

from __future__ import annotations

from functools import partial

from tests.property.product.model import REGIONS, Backup, require
from tests.property.product.step import Step, step
from tests.property.product.windows import timestamp

SHARDS_MAX = 4


@step
class SwitchRegion(Step):
    """Sends the following steps to the other region."""

    weight = 3

    def apply(self, model):
        require(model.is_whole)
        model.home = model.abroad

    async def send(self, ring, model):
        await ring.converge()


@step
class Disconnect(Step):
    weight = 2.5
    compares = True

    def apply(self, model):
        require(model.is_whole)
        model.disconnect()
        model.note("partitions")

    async def send(self, ring, model):
        await ring.disconnect()


@step
class Reconnect(Step):
    weight = 9
    compares = True

    def apply(self, model):
        require(model.partition)
        model.reconnect()

    async def send(self, ring, model):
        await ring.reconnect()


@step
class Kill(Step):
    """Kills a region's agent and Valkey, and starts them again."""

    region: str

    weight = 1
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(pick.one_of(REGIONS))

    def apply(self, model):
        model.note("kills")

    async def send(self, ring, model):
        await ring.kill(self.region)
        await ring.start(self.region)


@step
class TakeBackup(Step):
    weight = 6

    def apply(self, model):
        require(model.is_whole)
        scores = {(b.name, b.generation): b.snapshot() for b in model.boards.values()}
        model.backups[model.now] = Backup(model.home, model.shards[model.home], scores)

    async def send(self, ring, model):
        await ring.back_up(model.home, model.now)


@step
class Restore(Step):
    """Returns a region to the backup of a time. It gets the rest from its peer."""

    backup: int

    weight = 1
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(pick.one_of(pick.model.backups))

    def apply(self, model):
        require(model.is_whole and self.backup in model.backups)
        backup = model.backups[self.backup]
        require(backup.shards == model.shards[backup.region])
        model.note("restores")

    async def send(self, ring, model):
        region = model.backups[self.backup].region
        await ring.converge()
        await ring.stop(region)
        await ring.operate(region, "restore", ring.backup_file(self.backup))
        await ring.start(region)


@step
class Split(Step):
    """Doubles the shards of the home region, or finishes the split in the other region."""

    weight = 1.2
    compares = True

    @classmethod
    def draw(cls, pick):
        """Four shards make a run much slower, so few runs reach them."""
        require(min(pick.model.shards.values()) == 1 or pick.model.is_splitting or pick.chance(0.1))
        return cls()

    def apply(self, model):
        require(not (model.partition or model.old_regions))
        if model.is_splitting:
            model.shards[model.abroad] *= 2
            model.certify()
            return
        require(model.shards[model.home] < SHARDS_MAX)
        model.shards[model.home] *= 2
        model.disrupted_since = model.now
        model.note("splits")
        model.note("shards")

    async def send(self, ring, model):
        region = model.home if model.is_splitting else model.abroad
        await ring.split(region, model.shards[region])


@step
class Upgrade(Step):
    """Replaces the last release with today's code in one region."""

    region: str

    weight = 5
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(pick.one_of(sorted(pick.model.old_regions)))

    def apply(self, model):
        require(model.is_whole and self.region in model.old_regions)
        model.old_regions.remove(self.region)
        model.purge_guest_profiles()
        model.note("mixed versions")

    async def send(self, ring, model):
        await ring.upgrade(self.region)


@step
class SearchArchive(Step):
    """Restarts both regions. Their archive must then have every acknowledged entry once."""

    weight = 0.5
    compares = True

    def apply(self, model):
        for board, member in model.archive:
            model.note("archive", board, member)

    async def send(self, ring, model):
        for region in REGIONS:
            await ring.stop(region)
            await ring.start(region)
        for (board, member), actors in model.archive.items():
            count = sum(actor not in model.erased for actor in actors.values())
            count = 0 if model.board(board).is_erased(member) else count
            await ring.wait_until([partial(self._check, ring, model, board, member, count)])

    async def _check(self, ring, model, board, member, count):
        period = "--from", timestamp(0), "--to", timestamp(model.now + 1)
        search = await ring.command(model.home, "archive", "find", board, member, *period)
        ring.expect(f"the archive of {board} for {member}", len(search["results"]), count)


@step
class Maintain(Step):
    """Runs one of the routes that repair or tidy, on a ring that needs neither."""

    route: str

    routes = (
        "start_audit",
        "start_rebuild",
        "start_purge",
        "dismiss_quarantined",
        "set_agent_url",
    )
    weight = 2
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(pick.one_of(cls.routes))

    def apply(self, model):
        require(model.is_whole)

    async def send(self, ring, model):
        region = model.home
        await ring.converge()
        if self.route == "set_agent_url":
            body = {"url": ring.peer_url(model.abroad)}
            await ring.write(self.route, region, body, name=model.abroad)
            return
        await ring.write(self.route, region, None if self.route == "start_purge" else {})

        async def check_audit():
            audit = await ring.read("show_audit", region)
            ring.expect("the audit", (audit["state"], audit["differences"]), ("done", []))

        if self.route == "start_audit":
            await ring.wait_until([check_audit])


@step
class AddAndRetireRegion(Step):
    """A third region joins, shows the same results, and then leaves or is lost and removed."""

    is_lost: bool

    routes = ("leave_ring", "remove_agent", "import_cells")
    weight = 0.25
    compares = True

    @classmethod
    def draw(cls, pick):
        return cls(pick.chance(0.5))

    def apply(self, model):
        require(model.is_whole and not model.old_regions)

    async def send(self, ring, model):
        region = f"visitor-{model.now}"
        await ring.add_region(region)
        await ring.compare()
        if self.is_lost:
            await ring.kill(region)
            await ring.write("remove_agent", model.home, {"force": True}, name=region)
            await ring.recover_data(region, model.home)
        else:
            await ring.write("leave_ring", region, {"force": True})
            await ring.wait_for_exit(region)
