"""The route table. To expose an action, add a row."""

from __future__ import annotations

from agent.api import console, live, peers, probes
from agent.api.boards import IF_MATCH, conditional, tagged_board
from agent.api.call import Call
from agent.api.finals import FEED_QUERY, FINAL_GROUP, JSON_LINES, MATCHES, page_or_export
from agent.api.http.openapi import encoded
from agent.api.http.response import Response
from agent.api.http.route import Route, tagged
from agent.api.probes import ReadyAnswer
from agent.api.public_pages import is_public
from agent.api.queries import (
    ACK,
    ACK_CODES,
    ACTOR_CODES,
    AFTER,
    AFTER_OR_CURSOR,
    AT,
    BAN_CODES,
    BOARD,
    CELL_CODES,
    CLOSED_CODES,
    COMPARISON,
    CORRECTED_WINDOW,
    CORRECTION_CODES,
    CURSOR,
    DEFINITION_CODES,
    DETAILS,
    DISQUALIFIED,
    DRY_RUN,
    EXACT,
    FINAL_CODES,
    FORMAT,
    GENERATION,
    GROUP,
    GROUP_OF,
    KEEP_DATA,
    KEY_CODES,
    LIMIT,
    LOCAL_SHARD,
    LOST_GENERATION,
    MAX_LAG,
    MEMBER,
    NAME_CURSOR,
    NEIGHBORS,
    OFFSET,
    OWN_GROUP,
    PARTIAL,
    PREVIEW,
    PREVIOUS,
    PROFILE_CODES,
    PROFILES,
    RANK,
    RANK_CODES,
    RANK_WINDOW,
    READY_FOR,
    REASON,
    REBUILD_ID,
    REMOVAL,
    REPLACE,
    ROWS,
    SCORE,
    SHARD,
    TARGET,
    TIER_CODES,
    TOKEN,
    TOP,
    VERSION,
    WINDOW,
    WRITE_CODES,
)
from agent.api.reads import cached_page, read_batch
from agent.api.writes import (
    KEY_HEADERS,
    BoardEntryBatch,
    CounterBatch,
    EntryBatch,
    board_batch,
    counter_batch,
    entry_or_batch,
    keyed,
    with_data,
)
from agent.entry import Entry
from agent.limits import AMONG_BYTES_MAX, BATCH_BYTES_MAX
from agent.service import (
    actors,
    bans,
    bulk_reads,
    corrections,
    counters,
    disqualifications,
    entries,
    erasures,
    explain,
    groups,
    imports,
    leagues,
    outliers,
    profiles,
    ranks,
    results,
    rewind,
    score_rank,
    stored_tiers,
    windows,
)
from agent.service.admin import (
    archive,
    audit,
    clock,
    faulty,
    history,
    import_cells,
    permissions,
    rebuild,
    ring,
    ring_changes,
)
from agent.service.answers import PageAnswer
from agent.service.boards import definitions, listing, overruled
from agent.service.boards.descriptions import BoardAnswer
from agent.service.finals import export, feed, late, member, override, pending, standings
from agent.service.finals.standings import FinalAnswer
from agent.service.tokens import Access


async def show_openapi(call: Call) -> Response:
    """Get the OpenAPI document."""
    return call.answer(encoded(ROUTES))


_COUNTERS = (
    Route(
        "POST",
        "/v1/counters/{name}",
        counters.add_to_counter,
        body="increment",
        adapter=keyed,
        query=(ACK,),
        codes=("out_of_range", *KEY_CODES, *ACK_CODES),
        headers=KEY_HEADERS,
    ),
    Route(
        "GET",
        "/v1/counters/{name}",
        counters.read_counter,
        query=(AFTER, MAX_LAG),
        codes=("too_stale", "busy"),
    ),
    Route(
        "POST",
        "/v1/counters",
        counters.add_to_counters,
        bodies=(CounterBatch,),
        body_bytes_max=BATCH_BYTES_MAX,
        adapter=counter_batch,
        query=(ACK, PARTIAL),
        codes=("out_of_range", "member_erased", "not_counted", *ACK_CODES),
    ),
)

_ENTRIES = (
    Route(
        "POST",
        "/v1/boards/{board}/entries",
        entries.write_entries,
        bodies=(Entry, EntryBatch),
        body_bytes_max=BATCH_BYTES_MAX,
        adapter=entry_or_batch,
        query=(RANK, RANK_WINDOW, ACK, PARTIAL),
        codes=(*WRITE_CODES, "unknown_window"),
        headers=KEY_HEADERS,
    ),
    Route(
        "POST",
        "/v1/entries",
        entries.write_entries_of_boards,
        name="write_to_boards",
        bodies=(BoardEntryBatch,),
        body_bytes_max=BATCH_BYTES_MAX,
        adapter=board_batch,
        query=(ACK, PARTIAL),
        codes=WRITE_CODES,
    ),
)

_RANKS = (
    Route(
        "GET",
        "/v1/boards/{board}/entries",
        ranks.show_page,
        adapter=cached_page,
        is_public=is_public,
        answer=PageAnswer,
        query=(WINDOW, OFFSET, LIMIT, CURSOR, AFTER, MAX_LAG, GROUP, GROUP_OF, PROFILES),
        codes=(*RANK_CODES, "not_ranked"),
        headers=(("If-None-Match", "ETag of a cached page. Returns 304 if it is unchanged."),),
        statuses=(200, 304),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/entries/{member}",
        ranks.show_member,
        name="show_rank",
        query=(WINDOW, NEIGHBORS, PREVIOUS, EXACT, DETAILS, AFTER, MAX_LAG, OWN_GROUP, PROFILES),
        codes=(*RANK_CODES, "not_ranked"),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/groups/{grouping}",
        groups.list_groups,
        query=(WINDOW, LIMIT, NAME_CURSOR, AFTER, MAX_LAG),
        codes=RANK_CODES,
    ),
    Route(
        "GET",
        "/v1/boards/{board}/rank",
        score_rank.show_score_rank,
        query=(SCORE, WINDOW, AFTER, MAX_LAG),
        codes=(*RANK_CODES, "out_of_range"),
    ),
    Route(
        "POST",
        "/v1/ranks",
        bulk_reads.show_several,
        name="read_ranks",
        body="batch",
        body_bytes_max=AMONG_BYTES_MAX,
        adapter=read_batch,
        query=(AFTER, PROFILES),
        codes=("too_stale", "busy"),
    ),
    Route(
        "POST",
        "/v1/boards/{board}/among",
        bulk_reads.show_among,
        name="rank_among",
        body="among",
        body_bytes_max=AMONG_BYTES_MAX,
        query=(WINDOW, AFTER, MAX_LAG, PROFILES),
        codes=RANK_CODES,
    ),
    Route(
        "GET",
        "/v1/explain/{board}/{member}",
        explain.explain,
        name="explain_score",
        query=(WINDOW, AFTER),
        codes=(*CELL_CODES, "too_stale"),
    ),
)

_LIVE = (
    Route(
        "POST",
        "/v1/boards/{board}/live",
        live.make_live_url,
        access=Access("read"),
        query=(WINDOW, TOP, GROUP, PROFILES),
        codes=("unknown_board", "unknown_window"),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/live",
        live.show_live,
        name="stream_top",
        access=Access("read"),
        query=(WINDOW, TOP, AFTER, TOKEN, GROUP, PROFILES),
        codes=RANK_CODES,
        headers=(("Last-Event-ID", "ID of the last event received, to resume a stream."),),
        media="text/event-stream",
        url_caller=live.maker_of,
    ),
)

_BOARDS = (
    Route(
        "PUT",
        "/v1/boards/{board}",
        definitions.define_board,
        body="definition",
        adapter=conditional,
        query=(PREVIEW,),
        headers=IF_MATCH,
        codes=DEFINITION_CODES,
    ),
    Route(
        "PATCH",
        "/v1/boards/{board}",
        definitions.update_board,
        body="patch",
        adapter=conditional,
        query=(PREVIEW,),
        headers=IF_MATCH,
        codes=("unknown_board", *DEFINITION_CODES),
    ),
    Route(
        "POST",
        "/v1/boards/{board}/reset",
        definitions.reset_board,
        body="definition",
        adapter=conditional,
        query=(PREVIEW,),
        headers=IF_MATCH,
        codes=("unknown_board", *DEFINITION_CODES),
    ),
    Route(
        "DELETE",
        "/v1/boards/{board}",
        definitions.retire_board,
        adapter=conditional,
        headers=IF_MATCH,
        codes=("unknown_board", "board_conflict", *CLOSED_CODES),
    ),
    Route("GET", "/v1/boards", listing.list_boards, query=(OFFSET, LIMIT)),
    Route(
        "GET",
        "/v1/boards/{board}",
        listing.show_board,
        adapter=tagged_board,
        answer=BoardAnswer,
        codes=("unknown_board",),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/overruled/{agent}/entries",
        overruled.list_overruled,
        query=(WINDOW, LOST_GENERATION, NAME_CURSOR, AFTER_OR_CURSOR, LIMIT, SHARD),
        codes=(
            "unknown_board",
            "unknown_generation",
            "unknown_window",
            "unknown_agent",
            "too_stale",
        ),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/windows",
        windows.list_windows,
        query=(OFFSET, LIMIT, GENERATION, SHARD),
        codes=("unknown_board", "unknown_generation"),
    ),
)

_FINALS = (
    Route(
        "GET",
        "/v1/boards/{board}/windows/{window}/final",
        standings.show_final,
        adapter=page_or_export,
        answer=FinalAnswer,
        query=(OFFSET, ROWS, GENERATION, VERSION, FINAL_GROUP, FORMAT, SHARD, PROFILES),
        codes=(*FINAL_CODES, "final_changed"),
        streamed=JSON_LINES,
        headers=MATCHES,
        statuses=(200, 304),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/windows/{window}/final/{member}",
        member.show_final_member,
        query=(GENERATION, VERSION, FINAL_GROUP, PROFILES),
        codes=(*FINAL_CODES, "not_ranked"),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/windows/{window}/late",
        late.show_late,
        name="list_late_changes",
        query=(OFFSET, LIMIT, GENERATION, SHARD),
        codes=FINAL_CODES,
    ),
    Route(
        "POST",
        "/v1/boards/{board}/windows/{window}/certify",
        override.certify_window,
        body="options",
        query=(DRY_RUN, COMPARISON),
        codes=(
            "unknown_board",
            "unknown_window",
            "unknown_agent",
            "final_conflict",
            "feature_unsupported",
            "not_excludable",
            *CLOSED_CODES,
        ),
    ),
    Route("GET", "/v1/finals", feed.list_finals, query=FEED_QUERY, codes=("unknown_board", "busy")),
    Route("GET", "/v1/finals/pending", pending.list_pending_finals, codes=("busy",)),
    Route("GET", "/v1/ring/keys", export.show_keys, name="list_signing_keys"),
)

_ACTORS = (
    Route(
        "PUT",
        "/v1/boards/{board}/actors/{member}/{actor}",
        actors.put_actor,
        query=(AT, ACK),
        codes=ACTOR_CODES,
    ),
    Route(
        "DELETE",
        "/v1/boards/{board}/actors/{member}/{actor}",
        actors.delete_actor,
        query=(AT, ACK),
        codes=ACTOR_CODES,
    ),
    Route(
        "GET",
        "/v1/boards/{board}/actors/{member}/{actor}",
        actors.show_actor,
        query=(WINDOW, AFTER, MAX_LAG),
        codes=(*CELL_CODES, "too_stale"),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/actors/{member}",
        actors.list_actors,
        query=(WINDOW, NAME_CURSOR, LIMIT, AFTER_OR_CURSOR),
        codes=(*CELL_CODES, "too_stale"),
    ),
)

_RESULTS = (
    Route(
        "GET",
        "/v1/boards/{board}/results/{member}",
        results.list_results,
        query=(WINDOW, NAME_CURSOR, LIMIT, AFTER_OR_CURSOR),
        codes=(*CELL_CODES, "too_stale"),
    ),
    Route(
        "DELETE",
        "/v1/boards/{board}/results/{member}/{key}",
        results.retract_result,
        query=(DRY_RUN,),
        codes=("unknown_board", "unknown_result", "member_erased", *CLOSED_CODES),
    ),
)

_CORRECTIONS = (
    Route(
        "DELETE",
        "/v1/boards/{board}/entries/{member}",
        corrections.remove_score,
        adapter=keyed,
        query=(*REMOVAL, PREVIEW),
        codes=CORRECTION_CODES,
        headers=KEY_HEADERS,
    ),
    Route(
        "PUT",
        "/v1/boards/{board}/entries/{member}",
        corrections.set_score,
        body="correction",
        adapter=keyed,
        query=(CORRECTED_WINDOW, PREVIEW),
        codes=(*CORRECTION_CODES, "grow_only"),
        headers=KEY_HEADERS,
    ),
    Route(
        "POST",
        "/v1/boards/{board}/import/scores",
        imports.import_scores,
        body="batch",
        body_bytes_max=BATCH_BYTES_MAX,
        adapter=with_data,
        query=(TARGET, REPLACE, DRY_RUN),
        codes=(
            "unknown_board",
            "unknown_window",
            "window_closed",
            "feature_unsupported",
            *CLOSED_CODES,
        ),
    ),
    Route(
        "POST",
        "/v1/boards/{board}/import/results",
        imports.import_results,
        body="batch",
        body_bytes_max=BATCH_BYTES_MAX,
        adapter=with_data,
        query=(DRY_RUN,),
        codes=("unknown_board", *CLOSED_CODES),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/cells",
        rewind.list_cells,
        query=(WINDOW, NAME_CURSOR, SHARD),
        codes=("unknown_board", "unknown_window", "feature_unsupported"),
    ),
    Route(
        "POST",
        "/v1/boards/{board}/rewind",
        rewind.rewind_scores,
        body="batch",
        body_bytes_max=BATCH_BYTES_MAX,
        query=(WINDOW, SHARD, DRY_RUN),
        codes=(
            "unknown_board",
            "unknown_window",
            "window_closed",
            "board_conflict",
            "out_of_range",
            "feature_unsupported",
            *CLOSED_CODES,
        ),
    ),
)

_LEAGUES = (
    Route(
        "GET",
        "/v1/boards/{board}/groups/{grouping}/tiers",
        stored_tiers.list_tiers,
        query=(NAME_CURSOR, LIMIT),
        codes=("unknown_board", "busy"),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/groups/{grouping}/tiers/{member}",
        leagues.show_tier,
        query=(AFTER, MAX_LAG),
        codes=("unknown_board", "member_erased", "too_stale", "busy"),
    ),
    Route(
        "PUT",
        "/v1/boards/{board}/groups/{grouping}/tiers/{member}",
        leagues.set_tier,
        body="choice",
        codes=TIER_CODES,
    ),
    Route(
        "POST",
        "/v1/boards/{board}/groups/{grouping}/tiers",
        leagues.import_tiers,
        body="batch",
        body_bytes_max=BATCH_BYTES_MAX,
        codes=TIER_CODES,
    ),
)

_PROFILES = (
    Route(
        "PUT",
        "/v1/profiles/{member}",
        profiles.set_profile,
        body="content",
        adapter=with_data,
        codes=PROFILE_CODES,
    ),
    Route(
        "GET",
        "/v1/profiles/{member}",
        profiles.show_profile,
        query=(AFTER, MAX_LAG),
        codes=("unknown_profile", "member_erased", "too_stale", "busy"),
    ),
    Route(
        "DELETE", "/v1/profiles/{member}", profiles.delete_profile, query=(AT,), codes=PROFILE_CODES
    ),
    Route(
        "POST",
        "/v1/profiles",
        profiles.set_profile_batch,
        body="batch",
        body_bytes_max=BATCH_BYTES_MAX,
        adapter=with_data,
        query=(PARTIAL, KEEP_DATA),
        codes=PROFILE_CODES,
    ),
    Route(
        "GET", "/v1/profiles", profiles.list_profiles, query=(NAME_CURSOR, LIMIT), codes=("busy",)
    ),
)

_MODERATION = (
    Route(
        "GET",
        "/v1/boards/{board}/outliers",
        outliers.list_outliers,
        query=(WINDOW, OFFSET, LIMIT, AFTER, MAX_LAG),
        codes=RANK_CODES,
    ),
    Route(
        "PUT",
        "/v1/boards/{board}/bans/{member}",
        bans.put_ban,
        body="terms",
        codes=("unknown_board", *BAN_CODES),
    ),
    Route("PUT", "/v1/bans/{member}", bans.put_ban_everywhere, body="terms", codes=BAN_CODES),
    Route(
        "DELETE",
        "/v1/boards/{board}/bans/{member}",
        bans.delete_ban,
        query=(REASON,),
        codes=("unknown_board", "member_erased", "too_large", *CLOSED_CODES),
    ),
    Route(
        "DELETE",
        "/v1/bans/{member}",
        bans.delete_ban_everywhere,
        query=(REASON,),
        codes=("member_erased", "too_large", *CLOSED_CODES),
    ),
    Route(
        "GET",
        "/v1/boards/{board}/bans/{member}",
        bans.show_ban,
        codes=("unknown_board", "member_erased"),
    ),
    Route("GET", "/v1/bans/{member}", bans.show_ban_everywhere, codes=("member_erased",)),
    Route(
        "GET",
        "/v1/bans",
        bans.list_bans,
        query=(BOARD, MEMBER, NAME_CURSOR, LIMIT, AFTER_OR_CURSOR),
        codes=("too_stale",),
    ),
    Route(
        "GET",
        "/v1/disqualifications",
        disqualifications.list_disqualifications,
        query=(*DISQUALIFIED, NAME_CURSOR, LIMIT, AFTER),
        codes=("unknown_board", "unknown_window", "too_stale", "busy"),
    ),
    Route(
        "PUT",
        "/v1/boards/{board}/windows/{window}/disqualifications/{member}",
        disqualifications.disqualify,
        body="terms",
        codes=("unknown_board", "unknown_window", *BAN_CODES),
    ),
    Route(
        "DELETE",
        "/v1/boards/{board}/windows/{window}/disqualifications/{member}",
        disqualifications.reinstate,
        query=(REASON,),
        codes=("unknown_board", "unknown_window", *BAN_CODES),
    ),
    Route(
        "DELETE",
        "/v1/members/{member}",
        erasures.erase_member,
        query=(DRY_RUN,),
        codes=("too_large", "feature_unsupported", *CLOSED_CODES),
    ),
    Route("GET", "/v1/members/{member}", erasures.show_erasure, codes=("not_erased",)),
    Route("GET", "/v1/archive", archive.show_archive, codes=("busy",)),
    Route("POST", "/v1/archive/erased", archive.find_erased, body="batch"),
)

_RING = (
    Route("GET", "/v1/ring", ring.show_ring, query=(SHARD,)),
    Route(
        "POST",
        "/v1/ring/leave",
        ring_changes.leave,
        name="leave_ring",
        body="options",
        query=(SHARD,),
        codes=("ring_conflict", "removed"),
    ),
    Route(
        "POST",
        "/v1/ring/members/{name}/remove",
        ring_changes.remove,
        name="remove_agent",
        body="options",
        codes=("unknown_agent", "ring_conflict"),
    ),
    Route(
        "PUT",
        "/v1/ring/members/{name}/url",
        ring_changes.readdress,
        name="set_agent_url",
        body="options",
        codes=("unknown_agent", "ring_conflict", "removed"),
    ),
    Route(
        "POST",
        "/v1/ring/import",
        import_cells.import_rows,
        name="import_cells",
        body="cells",
        body_bytes_max=BATCH_BYTES_MAX,
        query=(SHARD,),
        codes=CLOSED_CODES,
    ),
    Route(
        "POST",
        "/v1/ring/dismiss",
        faulty.dismiss,
        name="dismiss_quarantined",
        body="selection",
        codes=("removed",),
    ),
    Route(
        "POST",
        "/v1/ring/discount",
        faulty.discount,
        name="discount_contribution",
        body="selection",
        codes=(
            "unknown_agent",
            "unknown_board",
            "member_erased",
            "feature_unsupported",
            *CLOSED_CODES,
        ),
    ),
    Route("POST", "/v1/audit", audit.start_audit, body="options", codes=("unknown_board",)),
    Route("GET", "/v1/audit", audit.show_audit),
    Route(
        "POST",
        "/v1/rebuild",
        rebuild.start_rebuild,
        body="selection",
        codes=("unknown_board", "rebuilding", "busy"),
    ),
    Route("GET", "/v1/rebuild", rebuild.show_rebuild, query=(REBUILD_ID,)),
)

_AGENT = (
    Route("GET", "/v1/history", history.show_history),
    Route("GET", "/healthz", probes.health, name="check_health"),
    Route(
        "GET",
        "/readyz",
        probes.ready,
        name="check_readiness",
        answer=ReadyAnswer,
        query=(READY_FOR, LOCAL_SHARD),
        statuses=(200, 503),
    ),
    Route(
        "GET",
        "/metrics",
        probes.metrics,
        name="show_metrics",
        access=Access("read"),
        media="text/plain",
        query=(LOCAL_SHARD,),
    ),
    Route(
        "POST", "/v1/clock", clock.set_clock, body="time", codes=("unknown_route", "out_of_range")
    ),
    Route("GET", "/v1/token", permissions.show_token),
    Route("GET", "/", console.show_console, media="text/html", statuses=(200, 304)),
    Route(
        "GET",
        "/console/{file}",
        console.show_console_file,
        media="*/*",
        statuses=(200, 304),
        codes=("unknown_route",),
    ),
    Route("GET", "/openapi.json", show_openapi, access=Access("read", boards="any")),
)

_INTERNAL = (
    Route(
        "POST",
        "/v1/peer",
        peers.peer,
        name="exchange_with_peer",
        codes=("too_large",),
        media="application/octet-stream",
    ),
    Route(
        "POST",
        "/v1/shard/{call}",
        peers.answer_calls,
        name="call_shard",
        codes=("too_large",),
        media="application/octet-stream",
    ),
    Route(
        "POST",
        "/v1/peer/{shard}",
        peers.forward_peer,
        name="exchange_with_peer_shard",
        codes=("too_large", "busy"),
        media="application/octet-stream",
    ),
)

ROUTES: tuple[Route, ...] = (
    *tagged("counters", "Increment and read counters.", _COUNTERS),
    *tagged("entries", "Write scores.", _ENTRIES),
    *tagged("ranks", "Read pages, ranks and groups, and explain a score.", _RANKS),
    *tagged("live", "Stream a top-N page as server-sent events.", _LIVE),
    *tagged("boards", "Define boards and list their windows.", _BOARDS),
    *tagged("finals", "Read and certify final standings.", _FINALS),
    *tagged("actors", "Add, remove and list the actors of a member, such as likes.", _ACTORS),
    *tagged("results", "List and retract stored results.", _RESULTS),
    *tagged("corrections", "Set, remove and import scores.", _CORRECTIONS),
    *tagged("leagues", "Read, set and import the tiers of members.", _LEAGUES),
    *tagged("profiles", "Store display names.", _PROFILES),
    *tagged("moderation", "Review outliers, and ban or erase members.", _MODERATION),
    *tagged("ring", "Inspect and administer the ring.", _RING),
    *tagged("agent", "Health, metrics and the console of the responding agent.", _AGENT),
    *tagged("internal", "Traffic between agents and shards. Not for clients.", _INTERNAL),
)
