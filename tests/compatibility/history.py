"""The writes that every recorded release has stored, and the scores they must produce."""

from tests.compatibility.agent_process import wait_for

MONDAY, TUESDAY = "2025-03-03T12:00:00Z", "2025-03-04T12:00:00Z"
CLOSED_DAY = "day:2025-03-03"
FINAL = f"/v1/boards/points/windows/{CLOSED_DAY}/final"
BOARDS = {
    "points": {"rule": "sum", "windows": [{"name": "all"}, {"name": "day"}]},
    "laps": {"rule": "best", "order": "low", "score": {"min": 0, "max": 600_000}},
    "level": {"rule": "latest"},
    "likes": {"rule": "distinct", "members": "players"},
    "viewers": {"rule": "unique", "members": "players"},
    "tags": {"rule": "trend", "members": "players", "half_life": "1h"},
    "matches": {"rule": "sum", "results": "keep", "windows": [{"name": "week"}]},
}
DUPLICATE = {"member": "ann", "add": 10, "key": "in-both-regions", "at": TUESDAY}
LAST_WRITES = [{"member": "zoë", "add": 1, "key": f"last-{n}", "at": TUESDAY} for n in range(20)]
SCORES = {
    ("points", "all"): {"ann": 5 + 10, "bob": 7 - 3, "zoë": 20},
    ("points", CLOSED_DAY): {"ann": 5, "bob": 7},
    ("points", "day"): {"ann": 10, "bob": -3, "zoë": 20},
    ("laps", "all"): {"ann": 59_000, "bob": 60_000},
    ("level", "all"): {"ann": 2},
    ("likes", "all"): {"clip": 2},
    ("viewers", "all"): {"clip": 3},
    ("tags", "all"): {"kart": 8},
    ("matches", "week"): {"ann": 1 + 4},
    ("counters", "all"): {"visits": 3 + 4},
}
# Responses that an upgrade must preserve: path -> fields.
READS = {
    FINAL: ["certificate", "entries", "conflict"],
    "/v1/bans": ["bans"],
    "/v1/bans/eve": ["history"],
    "/v1/boards/laps/entries": ["entries"],
    "/v1/boards/points/entries": ["entries"],
    "/v1/boards/likes/actors/clip": ["actors"],
    "/v1/boards/matches/results/ann": ["results"],
    "/v1/explain/points/ann": ["sums"],
    "/v1/members/erased": ["erased_at"],
    **{f"/v1/boards/{board}": ["definition", "generation", "version"] for board in BOARDS},
}


def read_all(agent):
    return {path: {name: agent.api.get(path)[name] for name in READS[path]} for path in READS}


def write_monday(eu, us):
    """Write in both regions, then let the day end and be certified."""
    for agent in (eu, us):
        agent.set_clock(MONDAY)
    for board, definition in BOARDS.items():
        eu.api.send("PUT", f"/v1/boards/{board}", definition)
    wait_for(lambda: us.api.get("/v1/boards/matches")["board"], "matches")
    eu.write("points", {"member": "ann", "add": 5, "key": "expired", "at": MONDAY})
    us.write("points", {"member": "bob", "add": 7})
    eu.write("laps", {"member": "ann", "score": 61_000}, {"member": "bob", "score": 60_000})
    us.write("laps", {"member": "ann", "score": 59_000, "data": {"kart": 7}})
    eu.write("laps", {"member": "cheat", "score": 1}, {"member": "erased", "score": 2})
    eu.api.send("PUT", "/v1/boards/laps/bans/cheat", {"reason": "impossible lap"})
    eu.api.send("DELETE", "/v1/members/erased")
    us.write("level", {"member": "ann", "score": 9})
    for board in ("likes", "viewers"):
        eu.write(board, *({"member": "clip", "actor": actor} for actor in ("ann", "bob")))
        us.write(board, *({"member": "clip", "actor": actor} for actor in ("bob", "cy")))
    us.write("likes", {"member": "clip", "actor": "cy", "present": False})
    for amount in (1, 2, 4):
        eu.write("matches", {"member": "ann", "add": amount, "key": f"m{amount}", "at": MONDAY})
    eu.api.send("DELETE", "/v1/boards/matches/results/ann/m2")
    eu.write("counters", {"member": "visits", "add": 3})
    us.write("counters", {"member": "visits", "add": 4})
    for agent in (eu, us):
        agent.set_clock(TUESDAY)
    wait_for(lambda: eu.api.get(FINAL)["certificate"]["agents"], ["eu", "us"])


def write_tuesday(eu, us):
    """Count one key in both regions while they cannot reach each other."""
    eu.stop()
    assert not us.write("points", DUPLICATE)[0].get("duplicate")
    us.write("points", {"member": "bob", "add": -3})
    us.stop()
    eu.start()
    eu.set_clock(TUESDAY)
    assert not eu.write("points", DUPLICATE)[0].get("duplicate")
    eu.write("points", {"member": "eve", "add": 1000})
    eu.api.send("PUT", "/v1/bans/eve", {"reason": "bot"})
    eu.write("level", {"member": "ann", "score": 2})
    eu.write("tags", {"member": "kart", "add": 8})
    us.start()
    wait_for(lambda: eu.scores("points", "day"), {"ann": 10, "bob": -3})
