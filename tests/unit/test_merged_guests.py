"""Merges that need several regions or an older agent, from the receipts that the API lists."""

from types import SimpleNamespace

import pytest

from agent.boards.definition import Definition
from cluster.commands.common.terminal import CommandError
from cluster.commands.transfer.merged_guests import MergedGuests


def merged_guests(get):
    api = SimpleNamespace(pages=lambda *path, **query: [get(*path, **query)])
    return MergedGuests(api, "b", 0, Definition(rule="sum"))


@pytest.mark.parametrize(
    ("sent", "received", "cause"),
    [
        ({"guest": ["r1", "r2"]}, {"ann": ["r1"], "bob": ["r2"]}, "to 'ann' and 'bob'"),
        ({"guest": ["r1"], "ann": ["r2"]}, {"ann": ["r1"], "guest": ["r2"]}, "concurrent merges"),
        ({"guest": ["r1"]}, {}, "was interrupted"),
    ],
    ids=["two-users", "cycle", "interrupted"],
)
def test_a_guest_without_a_single_user_is_rejected(sent, received, cause):
    transfers = [
        {"member": m, "sent": sent.get(m, []), "received": received.get(m, []), "banned": False}
        for m in sent | received
    ]
    guests = merged_guests(lambda *_, **__: {"transfers": transfers, "next": None})
    assert not [*guests.rows([{"member": "guest", "score": 5, "reached_at": None}])]
    with pytest.raises(CommandError, match=cause):
        guests.check(0)


@pytest.mark.parametrize(("status", "code"), [(403, "forbidden"), (404, "not_found")])
def test_unreadable_merges_are_an_error_that_names_the_option(status, code):
    def get(*_, **__):
        raise CommandError("rejected", document={"status": status, "code": code})

    with pytest.raises(CommandError) as raised:
        merged_guests(get)
    assert "--keep-guests" in raised.value.hint
