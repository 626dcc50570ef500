"""Actions that set, read, list and delete profiles."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import Annotated, Any

import msgspec

from agent.crdt import profile
from agent.crdt.body import undecoded
from agent.entry import Data, Name, Time, check_in_path, name_bytes, time_ms
from agent.errors import EntryError, MemberErased, NotFound, Refused, TooLarge
from agent.limits import (
    BATCH_ENTRIES_MAX,
    BATCH_ERRORS_SHOWN_MAX,
    DATA_TOTAL_BYTES_MAX,
    PAGE_DEFAULT,
)
from agent.region.consistency import AsOf
from agent.region.counting import DATA_DECODERS
from agent.region.overload import Reads
from agent.region.profiles import decode_profile, set_profiles
from agent.replica.profiles import ProfileChange, entry_error
from agent.service.answers import EntryProblem, entry_problems
from agent.service.dispatch import Context, FreshRead, Merged, Request, action
from agent.service.paging import merge_by_member
from agent.service.services import Services
from agent.store.profiles import profiles_after, read_profiles
from agent.store.snapshot import SqliteSnapshot


class ProfileContent(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """A display name of up to 256 bytes, and up to 1 KiB of JSON. It replaces the whole profile.

    The write with the later `at` wins. Without `at`, it follows every write that the agent knows.
    """

    name: Name
    data: Data = None
    at: Time | None = None


class MemberProfile(ProfileContent, forbid_unknown_fields=True, kw_only=True, gc=False):
    """One profile of a batch."""

    member: Name


class ProfileBatch(msgspec.Struct, forbid_unknown_fields=True):
    """A batch of profiles, applied in order."""

    profiles: Annotated[
        list[MemberProfile], msgspec.Meta(min_length=1, max_length=BATCH_ENTRIES_MAX)
    ]


class ProfileAnswer(msgspec.Struct):
    """A member's profile."""

    member: str
    name: str
    data: Any
    as_of: AsOf
    max_lag_ms: int | None


class ListedProfile(msgspec.Struct, gc=False):
    """A member and its profile."""

    member: str
    name: str
    data: Any


class ProfilePage(msgspec.Struct):
    """A page of profiles, possibly short or empty. Pass `next` as `cursor` until it is null."""

    profiles: list[ListedProfile]
    next: str | None


class ProfileReceipt(msgspec.Struct):
    """The outcome of one write.

    `changed` is false if the profile already had this content, or if it was `superseded` by one
    with a later `at`.
    """

    member: str
    changed: bool
    superseded: bool
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class ProfileSummary(msgspec.Struct):
    """The outcome of a batch.

    Each profile is `changed`, `unchanged` (the same content), `superseded` (one with a later `at`
    wins) or listed in `refused`. Check `refused` even without `partial`: it also lists the profiles
    of an unavailable shard.
    """

    changed: int
    unchanged: int
    superseded: int
    refused: list[EntryProblem]
    position: str
    as_of: AsOf
    max_lag_ms: int | None


class ShowProfile(FreshRead):
    """The member whose profile to read."""

    member: str

    def check_before_waiting(self) -> None:
        """Reject an invalid name."""
        name_bytes(self.member)


@action("read", placement="member")
async def show_profile(context: Context, request: ShowProfile) -> ProfileAnswer:
    """Get a member's profile."""
    services, member = context.services, name_bytes(request.member)
    state = services.queue.state
    if state.erased.closed(member):
        raise MemberErased
    fresh = services.freshness.of(state)
    (text,) = await services.async_store.read_briefly(partial(read_profiles, members=[member]))
    if text is None:
        raise NotFound("unknown_profile", f"member: {request.member[:80]!r} has no profile")
    stored = decode_profile(text)
    return ProfileAnswer(request.member, stored.name, stored.data, *fresh)


class ListProfiles(Request):
    """A page of profiles, in the byte order of their members."""

    cursor: str | None = None
    limit: int = PAGE_DEFAULT


def _merge_pages(_: Context, request: ListProfiles, parts: Sequence[ProfilePage]) -> ProfilePage:
    pages = [(part.profiles, part.next) for part in parts]
    return ProfilePage(*merge_by_member(pages, request.limit))


@action("read", load=Reads.FRIENDS, placement=Merged(_merge_pages))
async def list_profiles(context: Context, request: ListProfiles) -> ProfilePage:
    """List all profiles by member."""
    after = b"" if request.cursor is None else name_bytes(request.cursor, "cursor")

    def read(snapshot: SqliteSnapshot) -> ProfilePage:
        texts, last = profiles_after(snapshot, after, request.limit)
        rows = [
            ListedProfile(member.decode(errors="replace"), stored.name, stored.data)
            for member, stored in zip(texts, map(decode_profile, texts.values()), strict=True)
        ]
        if last is None or profiles_after(snapshot, last, 1)[1] is None:
            return ProfilePage(rows, None)
        return ProfilePage(rows, last.decode(errors="replace"))

    return await context.services.async_store.read(read)


class SetProfile(Request):
    """A member's new profile. `data_format` is as in `WriteRequest`."""

    member: str
    content: ProfileContent
    data_format: str = "application/json"


@action("write", writes=True)
async def set_profile(context: Context, request: SetProfile) -> ProfileReceipt:
    """Set a member's profile, for all boards."""
    services, content = context.services, request.content
    packed = _packed(content, request.data_format)
    return await _write_one(services, _change(services, 0, request.member, packed, content.at))


class DeleteProfile(Request):
    """The member whose profile to delete. `at` orders the deletion, as in `ProfileContent`."""

    member: str
    at: int | str | None = None


@action("write", writes=True)
async def delete_profile(context: Context, request: DeleteProfile) -> ProfileReceipt:
    """Delete a member's profile. Its scores stay, and it can get a new profile."""
    services = context.services
    change = _change(services, 0, request.member, profile.DELETED, request.at)
    return await _write_one(services, change)


class SetProfileBatch(Request):
    """Profiles of several members. `partial` and `data_format` are as in `WriteRequest`.

    keep_data: a profile without `data` keeps the data that this agent has.
    """

    batch: ProfileBatch
    keep_data: bool = False
    partial: bool = False
    data_format: str = "application/json"


@action("write", writes=True)
async def set_profile_batch(context: Context, request: SetProfileBatch) -> ProfileSummary:
    """Set up to 10,000 profiles.

    One invalid profile rejects the batch, unless it is `partial`. A request that fails with an
    unknown outcome may be partly applied, and can be repeated.
    """
    services, rows = context.services, request.batch.profiles
    size = sum(len(memoryview(row.data)) for row in rows if row.data is not None)
    if size > DATA_TOTAL_BYTES_MAX:
        raise TooLarge(
            f"{size} bytes exceed the limit of {DATA_TOTAL_BYTES_MAX} per request",
            field="data",
            hint="send smaller batches",
        )
    changes: list[ProfileChange] = []
    invalid: list[EntryError] = []
    first: Refused | None = None
    for index, row in enumerate(rows):
        try:
            packed = _packed(row, request.data_format)
            changes.append(_change(services, index, row.member, packed, row.at))
        except Refused as error:
            first = first or error
            invalid.append(entry_error(index, error))
    if first is not None and not request.partial:
        first.field = f"profiles[{invalid[0].index}].{first.field}"
        first.errors = tuple(invalid[:BATCH_ERRORS_SHOWN_MAX])
        raise first
    summary, position, fresh = await set_profiles(services, changes, keep_data=request.keep_data)
    refused = entry_problems(sorted([*invalid, *summary.refused], key=lambda each: each.index))
    return ProfileSummary(
        summary.imported, summary.unchanged, summary.superseded, refused, position, *fresh
    )


def _packed(content: ProfileContent, data_format: str) -> bytes:
    name_bytes(content.name, "name")
    data = None if content.data is None else undecoded(content.data, DATA_DECODERS[data_format])
    return profile.pack(content.name, data)


def _change(
    services: Services, index: int, member: str, packed: bytes, at: int | float | str | None
) -> ProfileChange:
    name = name_bytes(member)
    check_in_path(name, "member")
    if services.queue.state.erased.closed(name):
        raise MemberErased
    at_ms = None if at is None else time_ms(at, services.board_now_ms())
    return ProfileChange(index, name, packed, at_ms)


async def _write_one(services: Services, change: ProfileChange) -> ProfileReceipt:
    summary, position, fresh = await set_profiles(services, [change])
    if summary.refused:
        raise MemberErased  # while the write was queued
    member = change.member.decode()
    return ProfileReceipt(member, summary.imported > 0, summary.superseded > 0, position, *fresh)
