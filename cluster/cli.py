"""The command line `tallyring`: its commands, each imported when it is used."""

from __future__ import annotations

import os
from functools import partial

import click

from cluster.commands.lazy import LazyGroup

# By section of `tallyring --help`: where each command is, and its line there.
COMMANDS = {
    "Everyday": {
        "try": ("try_ring.try_ring", "Start two local regions with a sample game."),
        "status": ("status.status", "Check ring health and suggest fixes."),
        "board": ("board.board", "Manage boards. 'board import' loads their scores."),
        "add": ("scores.add", "Add to a score on a 'sum', 'mean' or 'trend' board."),
        "score": ("scores.score", "Submit a member's score."),
        "top": ("scores.top", "Show a board's top-ranked members."),
        "rank": ("scores.rank", "Show a member's rank and neighbors."),
        "explain": ("explain.explain", "Explain a member's score and rank."),
    },
    "Members and groups": {
        "among": ("scores.among", "Rank some members relative to each other."),
        "profile": ("profiles.profile", "Set, show, import and export display names."),
        "merge": ("merge.merge", "Move a guest's scores to another member."),
        "assign": ("scores.assign", "Set a member's groups without a score."),
        "groups": ("groups.groups", "List a grouping's groups and their sizes."),
        "tier": ("tiers.tier", "Show, set, import and export a league's tiers."),
    },
    "Counters and likes": {
        "counter": ("counters.counter", "Read or increment a counter."),
        "counters": ("counters.counters", "List, read, set, delete and import counters."),
        "lookup": ("lookup.lookup", "Show several members' scores, and an actor's likes."),
        "history": ("lookup.history", "Show a member's score per hour, day or week."),
    },
    "Final standings": {
        "final": ("finals.final", "Show, export or verify one window's final standings."),
        "finals": ("final_feed.finals", "List the windows that have final standings."),
        "approve": ("review.approve", "Release a window that is held for review."),
        "certify": ("certify.certify", "Revise a window, or certify it without some agents."),
    },
    "Moderation": {
        "ban": ("bans.ban", "Hide a member from one board or all boards."),
        "unban": ("bans.unban", "Lift a ban."),
        "disqualify": ("disqualify.disqualify", "Remove a member from one window, or undo that."),
        "bans": ("bans.bans", "List active bans."),
        "disqualifications": ("disqualify.disqualifications", "List disqualifications."),
        "jumps": ("jumps.jumps", "List top members that far exceed their own history."),
        "results": ("results.results", "List a member's stored results."),
        "archive": ("archive.archive", "Search the archive of all accepted results."),
        "retract": ("results.retract", "Permanently retract one result."),
        "remove-likes": ("remove_likes.remove_likes", "Remove some actors' likes from a board."),
        "member": ("member.member", "Export all stored data of a member."),
        "erase": ("erase.erase", "Permanently erase a member in all regions."),
        "purge": ("erase.purge", "Remove erased names from an agent's files now."),
    },
    "Operations": {
        "agent": ("agent.agent", "Run one agent until SIGTERM or Ctrl-C."),
        "check": ("check.check", "Check a configuration without starting an agent."),
        "reader": ("reader.reader", "Run a stateless server for rank reads."),
        "ring": ("ring.ring", "Set up a ring ('ring init'), and manage its agents."),
        "token": ("token.token", "Create an API token and its tokens file entry."),
        "tls": ("tls.tls", "Create certificates for built-in TLS."),
        "size": ("size.size", "Estimate the shards and machines needed per region."),
        "backup": ("backup.backup", "Back up one agent to a file now."),
        "backups": ("backups.backups", "List and verify the scheduled backups in a store."),
        "restore": ("restore.restore", "Restore an agent's database from a backup."),
        "audit": ("audit.audit", "Compare an agent's data with its peers and Redis."),
        "import": (
            "import_cells.import_cells",
            "Recover a removed agent's data (not 'board import').",
        ),
    },
    "Testing and repair": {
        "demo": ("demo.demo", "Replay real data through a network partition."),
        "rebuild": ("rebuild.rebuild", "Rebuild the region's Redis from the agent's database."),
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
