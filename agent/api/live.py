"""Streams a window's top-N page as server-sent events (docs/reference/api.md).

A slow client skips to the newest state. An event's ID identifies the state, so any agent of the
region can resume the stream without repeating an event.

A browser's `EventSource` cannot send a token in a header, so an authenticated client requests a
signed URL. Its HMAC covers the board, window, options, expiry and the token's hash. Every agent
with that token in its tokens file accepts the URL, and removing the token revokes it.
"""

from __future__ import annotations

import asyncio
import hashlib
import hmac
from base64 import urlsafe_b64encode
from collections.abc import Mapping
from urllib.parse import parse_qsl, urlencode

import msgspec

from agent.api.call import RankCall
from agent.api.http.bodies import JSON, encode
from agent.api.http.connections import send
from agent.api.http.response import Stream
from agent.api.live_channels import Channel, problem_event
from agent.entry import rfc3339
from agent.errors import Refused, Unauthorized
from agent.limits import LIVE_URL_S
from agent.region.range_reads import prepare_range
from agent.scheduling.background_loop import is_set_within
from agent.service.answers import PageAnswer
from agent.service.dispatch import RankRead, dispatch
from agent.service.groups import selected
from agent.service.profile_rows import add_profiles
from agent.service.rank_change import compare_ranks
from agent.service.ranks import find_window, page_answer
from agent.service.services import RankServices
from agent.service.tokens import Token

KEEP_ALIVE_S = 5.0  # between comments; clients reconnect after 12 s without one
PROOF_BYTES = 18
_INFO = b"tallyring live url"


class LiveUrlAnswer(msgspec.Struct):
    """A signed path and query string for a live stream.

    It can be opened until `expires_at`. A stream that is already open continues after that.
    """

    url: str
    expires_at: str


async def make_live_url(call: RankCall) -> LiveUrlAnswer:
    """Create a short-lived stream URL that needs no Authorization header."""
    board, window = await _find_board(call), call.query["window"]
    end_s = call.services.now_ms() // 1000 + LIVE_URL_S
    secret = call.services.secrets.current()[0]
    given = {name: call.query[name] for name in ("limit", "window", "group", "compare")}
    query = {name: value for name, value in given.items() if value is not None}
    query |= {"profiles": "true"} if call.query["profiles"] else {}
    proof = _proof(secret, call.caller, board, window, end_s, query)
    query["token"] = f"{end_s}.{proof}"
    url = f"/v1/boards/{board}/live?{urlencode(query)}"
    return LiveUrlAnswer(url, rfc3339(end_s * 1000))


async def _find_board(call: RankCall, after: str | None = None) -> str:
    """Return the board's name, once its window includes `after`. Rejects invalid options."""
    request = RankRead(board=call.parts["board"], window=call.query["window"], after=after)
    board = (await dispatch(call.services, call.caller, find_window, request)).board
    board_window = call.services.window(board, request.window)
    selected(board_window, call.query["group"], is_page=True)
    await compare_ranks(call.services, board_window, call.query["compare"], ())
    return board


def maker_of(services: RankServices, parts: Mapping[str, str], query: str) -> Token:
    """Return the token that created a signed stream URL.

    Raises Unauthorized if the URL has expired or was modified, or if the token was revoked.
    """
    values = dict(parse_qsl(query, keep_blank_values=True))
    board, window = parts["board"], values.get("window")
    end, _, proof = values.get("token", "").partition(".")
    hint = "send an authenticated POST to this path to create a new URL"
    if not (end.isascii() and end.isdigit() and len(end) <= 16):
        raise Unauthorized("token: malformed URL token", hint=hint)
    if int(end) * 1000 <= services.now_ms():
        raise Unauthorized("token: this URL has expired", hint=hint)
    for token in services.tokens.tokens():
        if "read" in token.scopes and token.allows(board):
            for secret in services.secrets.current():
                right = _proof(secret, token, board, window, int(end), values)
                if hmac.compare_digest(right.encode(), proof.encode()):  # a str must be ASCII
                    return token
    raise Unauthorized(
        "token: not valid for this board, window and options, or created with a revoked token",
        hint=hint,
    )


def _proof(
    secret: bytes,
    maker: Token,
    board: str,
    window: str | None,
    end_s: int,
    query: Mapping[str, object],
) -> str:
    key = hmac.digest(secret, _INFO, "sha256")
    options = [query["group"]] if query.get("group") else []
    options += [{"profiles": True}] if query.get("profiles") == "true" else []
    options += [{"compare": query["compare"]}] if query.get("compare") else []
    text = msgspec.json.encode([maker.sha256, board, window, end_s, *options])
    return urlsafe_b64encode(hmac.digest(key, text, "sha256")[:PROOF_BYTES]).decode()


RETRY_MS = 2_000
DRAIN_S = 10.0
EVENT_STREAM = "text/event-stream"


async def show_live(call: RankCall) -> Stream:
    """Stream a window's top-N page as server-sent events."""
    services, request, query = call.services, call.request, call.query
    # Validate before streaming: a browser does not reconnect after an error status.
    name = await _find_board(call, query["after"])
    response = Stream(headers={"X-Accel-Buffering": "no"})
    response.content_type = EVENT_STREAM
    if request.method == "HEAD":
        return response
    live = call.frontend.live
    window, limit, group = query["window"], query["limit"], query["group"]

    async def read_top() -> tuple[str, bytes]:
        await prepare_range(services, name, window)
        now = services.window(name, window)
        page = await page_answer(
            services, now, limit, group, query["compare"], profiles=query["profiles"]
        )
        if query["profiles"]:
            await add_profiles(services, page)
        return _id_of(page, now.board.generation), encode(page, JSON)

    call.hold(live.streams, 1)
    key = name, window, limit, group, query["profiles"], query["compare"]
    channel = live.join(key, call.holder, read_top)
    try:
        await response.prepare(request)
        await send(response, f"retry: {RETRY_MS}\n\n".encode(), DRAIN_S)
        await _stream(call, response, channel, request.headers.get("Last-Event-ID", ""))
        await response.write_eof()
    except TimeoutError:
        live.dropped += 1
        if request.transport is not None:
            request.transport.abort()
    except OSError:  # the client disconnected
        pass
    finally:
        live.leave(channel)
    return response


async def _stream(call: RankCall, response: Stream, channel: Channel, known: str) -> None:
    """Send a client each state that it does not have, until the stream ends."""
    live, services = call.frontend.live, call.services
    clock = asyncio.get_running_loop().time
    was_stale, last_comment, comment_due_s = False, b"", 0.0
    while True:
        changed = channel.changed
        live.keep(call.request.protocol)
        try:
            services.tokens.check_in_force(call.caller)
        except Refused as error:
            await send(response, problem_event("end", error), DRAIN_S)
            return
        # Not a `stale` event: that reports an error, whereas stale ranks are still served.
        comment = b": stale\n\n" if call.frontend.staleness.shards else b": current\n\n"
        if comment != last_comment or clock() >= comment_due_s:
            last_comment, comment_due_s = comment, clock() + KEEP_ALIVE_S
            await send(response, comment, DRAIN_S)
        if channel.stale:
            if not was_stale:
                await send(response, channel.stale, DRAIN_S)
            was_stale = True
        elif channel.id and (channel.id != known or was_stale):
            known, was_stale = channel.id, False
            await send(response, channel.event, DRAIN_S)
            live.sent += 1
        if channel.over:
            await send(response, channel.over, DRAIN_S)
            return
        await is_set_within(changed, comment_due_s - clock())


def _id_of(page: PageAnswer, generation: int) -> str:
    content = encode([generation, page.total, page.entries], JSON)
    if page.compared:
        content += encode(page.compared, JSON)
    return f"{page.window}/{hashlib.blake2b(content, digest_size=9).hexdigest()}"
