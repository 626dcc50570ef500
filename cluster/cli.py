"""The command line `tallyring`: its commands, each imported when it is used."""

from __future__ import annotations

import os
from functools import partial

import click

from cluster.commands.common.lazy import LazyGroup

# By section of `tallyring --help`: where each command is, and its line there.
COMMANDS = {
    "Everyday": {
        "try": ("everyday.try_ring.try_ring", "Start two local regions with a sample game."),
        "status": ("everyday.status.status", "Check ring health and suggest fixes."),
        "board": ("board.commands.board", "Manage boards. 'board import' loads their scores."),
        "add": ("everyday.scores.add", "Add to a score on a 'sum', 'mean' or 'trend' board."),
        "score": ("everyday.scores.score", "Submit a member's score."),
        "top": ("everyday.scores.top", "Show a board's top-ranked members."),
        "rank": ("everyday.scores.rank", "Show a member's rank and neighbors."),
        "explain": ("everyday.explain.explain", "Explain a member's score and rank."),
    },
    "Members and groups": {
        "among": ("everyday.scores.among", "Rank some members relative to each other."),
        "profile": ("members.profiles.profile", "Set, show, import and export display names."),
        "merge": ("members.merge.merge", "Move a guest's scores to another member."),
        "assign": ("everyday.scores.assign", "Set a member's groups without a score."),
        "groups": ("members.groups.groups", "List a grouping's groups and their sizes."),
        "tier": ("members.tiers.tier", "Show, set, import and export a league's tiers."),
    },
    "Counters and likes": {
        "counter": ("counters.commands.counter", "Read or increment a counter."),
        "counters": ("counters.commands.counters", "List, read, set, delete and import counters."),
        "lookup": ("counters.lookup.lookup", "Show several members' scores, and an actor's likes."),
        "history": ("counters.lookup.history", "Show a member's score per hour, day or week."),
    },
    "Final standings": {
        "final": ("finals.final.final", "Show, export or verify one window's final standings."),
        "finals": ("finals.feed.finals", "List the windows that have final standings."),
        "approve": ("finals.review.approve", "Release a window that is held for review."),
        "certify": (
            "finals.certify.certify",
            "Revise a window, or certify it without some agents.",
        ),
    },
    "Moderation": {
        "ban": ("moderation.bans.ban", "Hide a member from one board or all boards."),
        "unban": ("moderation.bans.unban", "Lift a ban."),
        "disqualify": (
            "moderation.disqualify.disqualify",
            "Remove a member from one window, or undo that.",
        ),
        "bans": ("moderation.bans.bans", "List active bans."),
        "disqualifications": ("moderation.disqualify.disqualifications", "List disqualifications."),
        "jumps": ("moderation.jumps.jumps", "List top members that far exceed their own history."),
        "results": ("moderation.results.results", "List a member's stored results."),
        "archive": ("moderation.archive.archive", "Search the archive of all accepted results."),
        "retract": ("moderation.results.retract", "Permanently retract one result."),
        "remove-likes": (
            "moderation.remove_likes.remove_likes",
            "Remove some actors' likes from a board.",
        ),
        "member": ("moderation.member.member", "Export all stored data of a member."),
        "erase": ("moderation.erase.erase", "Permanently erase a member in all regions."),
        "purge": ("moderation.erase.purge", "Remove erased names from an agent's files now."),
    },
    "Operations": {
        "agent": ("operations.agent.agent", "Run one agent until SIGTERM or Ctrl-C."),
        "check": ("operations.check.check", "Check a configuration without starting an agent."),
        "reader": ("operations.reader.reader", "Run a stateless server for rank reads."),
        "ring": ("ring.commands.ring", "Set up a ring ('ring init'), and manage its agents."),
        "token": ("operations.token.token", "Create an API token and its tokens file entry."),
        "tls": ("operations.tls.tls", "Create certificates for built-in TLS."),
        "size": ("operations.size.size", "Estimate the shards and machines needed per region."),
        "backup": ("operations.backup.backup", "Back up one agent to a file now."),
        "backups": (
            "operations.backups.backups",
            "List and verify the scheduled backups in a store.",
        ),
        "restore": ("operations.restore.restore", "Restore an agent's database from a backup."),
        "audit": ("operations.audit.audit", "Compare an agent's data with its peers and Redis."),
        "import": (
            "operations.import_cells.import_cells",
            "Recover a removed agent's data (not 'board import').",
        ),
    },
    "Testing and repair": {
        "demo": ("testing_and_repair.demo.demo", "Replay real data through a network partition."),
        "rebuild": (
            "testing_and_repair.rebuild.rebuild",
            "Rebuild the region's Redis from the agent's database.",
        ),
    },
}
SUGGESTIONS = {
    "boards": "board list",
    "list": "board list",
    "create": "board create BOARD --rule RULE",
    "define": "board define BOARD --rule RULE",
    "show": "board show BOARD",
    "update": "board update BOARD",
    "reset": "board reset BOARD",
    "retire": "board retire BOARD",
    "rewind": "board rewind",
    "export": "board export BOARD --output FILE",
    "revise": "certify BOARD WINDOW --revise",
    "unlike": "remove-likes BOARD ACTOR... --dry-run",
    "init": "ring init NAME=HOST...",
    "help": "--help",
    "version": "--version",
}


@click.group(
    cls=LazyGroup,
    lazy=COMMANDS,
    suggestions=SUGGESTIONS,
    context_settings={"help_option_names": ["-h", "--help"]},
    epilog="Run 'tallyring try' to get started, 'tallyring ring init' to set up servers,"
    " or 'tallyring status' to troubleshoot.",
)
@click.version_option(package_name="tallyring", prog_name="tallyring")
@click.pass_context
def main(context: click.Context) -> None:
    """Tallyring: multi-region counters and leaderboards with local writes and ranks."""
    # Backups, exports and databases are readable only by the user who runs the command.
    context.call_on_close(partial(os.umask, os.umask(0o077)))


if __name__ == "__main__":
    main()
