"""Example game service: records results, returns the winner's rank and shows a live top 10.

It needs aiohttp, and a board: tallyring board define trophies --rule sum
python game.py http://127.0.0.1:7401 http://127.0.0.1:7402
"""

import json
import os
import sys
from collections.abc import AsyncIterator

from aiohttp import web
from tallyring import AsyncClient, Entry

GAME = web.AppKey("game", AsyncClient)
PAGE = """<!doctype html><pre></pre><script>new EventSource("live").onmessage = event =>
  document.querySelector("pre").textContent = JSON.parse(event.data)</script>"""


async def regions(app: web.Application) -> AsyncIterator[None]:
    async with AsyncClient(sys.argv[1:], outbox="game.outbox") as app[GAME]:
        yield


async def finish_match(request: web.Request) -> web.Response:
    game, match = request.app[GAME], await request.json()
    once = {"key": match["id"], "at": match["ended_ms"]}  # identical when this request is retried
    await game.send_later(Entry("trophies", match["loser"], add=-20, **once))
    won = await game.add("trophies", match["winner"], 30, rank="all", **once)
    if won.queued:  # no region is reachable; the outbox sends it later
        return web.json_response({"queued": True}, status=202)
    return web.json_response({"rank": won.rank, "trophies": won.score.get("all")})


async def show_live(request: web.Request) -> web.StreamResponse:
    stream = web.StreamResponse(headers={"Content-Type": "text/event-stream"})
    await stream.prepare(request)
    async for top in request.app[GAME].live("trophies"):
        text = "\n".join(f"{entry.rank}. {entry.member}: {entry.score}" for entry in top)
        await stream.write(f"data: {json.dumps(text)}\n\n".encode())
    return stream


async def show_page(_: web.Request) -> web.Response:
    return web.Response(text=PAGE, content_type="text/html")


app = web.Application()
app.cleanup_ctx.append(regions)
app.add_routes([web.get("/", show_page), web.get("/live", show_live)])
app.add_routes([web.post("/matches", finish_match)])
port = int(os.getenv("PORT", "8080"))
web.run_app(app, host="127.0.0.1", port=port, handler_cancellation=True, shutdown_timeout=1)
