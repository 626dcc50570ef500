"""The final standings that `record_finals` has a release certify, and the reads that it records."""

import json
from urllib.parse import urlencode

from agent.shards import shard_of
from tests.compatibility.agent_process import wait_for

DAYS = [f"2025-03-0{number}" for number in range(3, 8)]
MONDAY, TUESDAY, WEDNESDAY, THURSDAY, FRIDAY = DAYS
DAY = {"name": "day", "keep": "30d"}
SUM = {"rule": "sum", "ties": "member", "windows": [DAY]}
BOARDS = {
    "points": SUM,
    "laps": {"rule": "best", "order": "low", "decimals": 2, "windows": [DAY]},
    "shared": SUM | {"ties": "shared"},
    "one-sided": SUM,  # on two shards, shard 0 is empty
    "expired": SUM | {"windows": [DAY | {"keep": "1d"}]},  # likewise, and its scores are deleted
    "revised": SUM,
    "reset": SUM,
    "retired": SUM,
    "override": SUM,
    "conflict": SUM,
}
BOARDS_SINCE_3387E5B = {
    "deadline": SUM | {"windows": [DAY | {"certify_after": "1h"}]},
    "rewards": SUM
    | {
        "bands": [{"name": "gold", "top": 3}, {"name": "silver", "top_percent": 50}],
        "groups": [{"name": "team", "bands": [{"name": "captain", "top": 1}]}],
    },
}
# By descending name, which is their order in a tie, their shards of two are 0 0 1 1 0 0 1 1 ...
NAMES = [
    next(
        name
        for name in (f"{letter}{number}" for number in range(100))
        if shard_of(name.encode(), 2) == place // 2 % 2
    )
    for place, letter in enumerate("ponmlkjihgfedcba")
]
SECOND_SHARD = [name for name in NAMES if shard_of(name.encode(), 2)]
# Twelve members tie between the winner and the last three.
SCORES = dict(zip(NAMES, [3, *[5] * 12, 9, 1, 1], strict=True))
ERASED_BEFORE_SPLIT = NAMES[2], NAMES[4]  # each follows a row of the other shard
ERASED_LAST = NAMES[7], NAMES[8], NAMES[9]  # adjacent, within and across shards
BANNED_BEFORE, BANNED_AFTER = "cheat", NAMES[13]
LOOKUPS = [*NAMES, BANNED_BEFORE]


def noon(day):
    return f"{day}T12:00:00Z"


def final(board, day):
    return f"/v1/boards/{board}/windows/day:{day}/final"


def play(agent, board, names):
    agent.write(board, *({"member": name, "add": SCORES[name]} for name in names))


def wait_for_version(agent, board, day, version):
    wait_for(lambda: agent.api.get(final(board, day))["certificate"]["version"], version)


def certify(agent, board, day, version, **body):
    def is_closed(shard):
        windows = agent.api.get(f"/v1/boards/{board}/windows", shard=shard)["windows"]
        return any(each["window"] == f"day:{day}" and each["state"] != "open" for each in windows)

    # 4d0c380 accepts an override that misses a shard which is still open.
    wait_for(lambda: all(map(is_closed, range(agent.shards) if agent.shards > 1 else [None])))
    path = f"/v1/boards/{board}/windows/day:{day}/certify"
    wait_for(lambda: bool(agent.api.send("POST", path, body)))
    wait_for_version(agent, board, day, version)


def erase(agent, names):
    for name in names:
        agent.api.send("DELETE", f"/v1/members/{name}")
    for name in names:
        wait_for(lambda name=name: agent.api.get(f"/v1/members/{name}")["complete"])


def certify_unanimously(ring, boards):
    """Monday: all three agents certify, and then revise one window without a banned member."""
    eu, us, _ = ring
    for agent in ring:
        agent.start()
        agent.set_clock(noon(MONDAY))
    for agent in ring:
        wait_for(lambda agent=agent: len(agent.api.get("/v1/ring")["members"]), 3)
    for board, definition in boards.items():
        wait_for(lambda b=board, d=definition: bool(eu.api.send("PUT", f"/v1/boards/{b}", d)))
        for agent in ring:
            wait_for(lambda a=agent, b=board: a.scores(b), {})
    played = ["points", "shared", "revised", "reset", "retired"]
    for board in played:
        play(eu, board, NAMES[:8])
        play(us, board, NAMES[8:])
    for board in ("one-sided", "expired"):
        play(us, board, SECOND_SHARD)
    for place, name in enumerate(NAMES):
        at = f"{MONDAY}T11:0{place % 3}:00Z"
        eu.write("laps", {"member": name, "score": SCORES[name] + 0.25, "at": at})
        if "rewards" in boards:
            groups = {"groups": {"team": "ab"[place % 3 == 0]}} if place else {}
            eu.write("rewards", {"member": name, "add": SCORES[name], **groups})
    eu.write("points", {"member": BANNED_BEFORE, "add": 99})
    eu.api.send("PUT", f"/v1/bans/{BANNED_BEFORE}", {"reason": "bot"})
    for agent in ring:
        agent.set_clock(noon(TUESDAY))
    for board in sorted(boards.keys() - {"override", "conflict", "deadline"}):
        for agent in ring:
            wait_for_version(agent, board, MONDAY, 0)
    eu.api.send("PUT", f"/v1/boards/revised/bans/{NAMES[1]}", {"reason": "bot"})
    certify(eu, "revised", MONDAY, 1, revise=True, reason="a ban")


def certify_in_a_partition(ring, boards):
    """Tuesday: eu and us never run at the same time as ap, until all have certified."""
    eu, us, ap = ring
    played = sorted(boards.keys() & {"override", "conflict", "deadline"})
    eu.stop()
    us.stop()
    for board in played:
        play(ap, board, NAMES[12:])
    ap.set_clock(noon(WEDNESDAY))
    certify(ap, "conflict", TUESDAY, 1, without=["eu", "us"], reason="eu and us are down")
    ap.stop()
    eu.start()
    us.start()
    for board in played:
        play(eu, board, NAMES[:12])
    for agent in (eu, us):
        agent.set_clock(noon(WEDNESDAY))
    for board in ("override", "conflict"):
        certify(eu, board, TUESDAY, 1, without=["ap"], reason="ap is down")
    if "deadline" in boards:
        wait_for_version(eu, "deadline", TUESDAY, 0)
    ap.start()
    wait_for(lambda: eu.api.get(final("conflict", TUESDAY))["conflict"])
    for board in played:
        wait_for(lambda board=board: eu.scores(board, f"day:{TUESDAY}"), SCORES)
    wait_for_version(ap, "override", TUESDAY, 1)
    erase(eu, ERASED_BEFORE_SPLIT)
    for agent in (us, ap):
        agent.stop()
        # Otherwise an agent that opens the fixture would connect to the recorded port.
        eu.api.send("POST", f"/v1/ring/members/{agent.data_dir.name}/remove", {"force": True})


def change_later(eu, has_feed):
    """Wednesday, after any split. Returns feed pages that were read before the last window."""
    feed = [eu.api.get("/v1/finals", limit=limit) for limit in (3, 100)] if has_feed else []
    play(eu, "points", [name for name in NAMES if name not in ERASED_BEFORE_SPLIT])
    eu.set_clock(noon(THURSDAY))
    wait_for_version(eu, "points", WEDNESDAY, 0)
    erase(eu, ERASED_LAST)
    eu.api.send("PUT", f"/v1/bans/{BANNED_AFTER}", {"reason": "bot"})
    eu.api.send("POST", "/v1/boards/reset/reset", BOARDS["laps"])
    eu.api.send("DELETE", "/v1/boards/retired")
    return feed


def versions(boards):
    """The path and query of every certified version, and of each window's current one."""
    windows = [
        (board, TUESDAY if board in ("override", "conflict", "deadline") else MONDAY)
        for board in boards
    ]
    found = [(final(*window), {"generation": 0}) for window in (*windows, ("points", WEDNESDAY))]
    return found + [(final("revised", MONDAY), {"version": version}) for version in (0, 1)]


def requests(boards, shards, has_lookups):
    """The URLs to record, by kind."""
    urls = {kind: [] for kind in ("pages", "exports", "lookups", "shard_pages", "shard_exports")}

    def add(kind, path, query):
        urls[kind].append(f"{path}?{urlencode(query)}")

    for path, query in versions(boards):
        add("pages", path, query)
        add("pages", path, query | {"offset": 3, "limit": 4})
        add("exports", path, query | {"format": "jsonl"})
        for name in LOOKUPS if has_lookups else ():
            add("lookups", f"{path}/{name}", query)
        for shard in range(shards) if shards > 1 else ():
            add("shard_pages", path, query | {"shard": shard})
            add("shard_exports", path, query | {"shard": shard, "format": "jsonl"})
    if "rewards" in boards:
        for team in "ab":
            add("pages", final("rewards", MONDAY), {"group": f"team:{team}"})
        for name in LOOKUPS:
            add("lookups", f"{final('rewards', MONDAY)}/{name}", {"group": "team"})
    return urls


def read(agent, url):
    """A document, the lines of an export, or the code of an error."""
    status, body = agent.fetch(url)
    if status != 200:
        return json.loads(body)["code"]
    return body.decode().splitlines() if "format=jsonl" in url else json.loads(body)
