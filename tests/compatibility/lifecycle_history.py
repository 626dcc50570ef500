"""Member merges, moved ends of seasons and deletions, which releases have since 0.8.0."""

from tests.compatibility.agent_process import wait_for
from tests.compatibility.finals_history import (
    FRIDAY,
    MONDAY,
    NAMES,
    THURSDAY,
    TUESDAY,
    final,
    noon,
    read,
    wait_for_version,
)

RECORDED_AT = noon(THURSDAY)
GUEST, RIVAL, USER = NAMES[:3]  # with two shards, the guest and the user are in different ones
SEASON = {"name": "season:s1", "start": f"{MONDAY}T00:00:00Z", "end": f"{TUESDAY}T00:00:00Z"}
MOVED_END = f"{FRIDAY}T00:00:00Z"
DAILY = {"rule": "sum", "windows": [{"name": "day"}]}
DAY_WITH_EXPIRY = {"name": "day", "keep": "1h"}
BOARDS = {
    "xp": {"rule": "sum"},
    "laps": {"rule": "best", "order": "low"},
    "cup": {"rule": "sum", "windows": [SEASON]},
    # Monday's list is deleted when Thursday begins, and Tuesday's when Friday begins.
    "expiring": {"rule": "sum", "windows": [DAY_WITH_EXPIRY | {"keep_finals": "2d"}]},
    "reset": DAILY,
    "retired": DAILY,
}
SCORES = {
    "xp": {USER: 20 + 10 - 3, RIVAL: 25},
    "laps": {USER: 59, RIVAL: 60},
    "cup": {RIVAL: 40 + 2},
}
DELETED = "final_deleted"
# By board, day and generation: the rival's final score, or the code of the error.
FINALS = {
    ("expiring", MONDAY, 0): DELETED,
    ("expiring", TUESDAY, 0): 2,
    ("reset", MONDAY, 0): DELETED,
    ("reset", TUESDAY, 1): 2,
    ("retired", MONDAY, 0): DELETED,
}
# Responses that an upgrade must preserve: path -> fields.
READS = {
    "/v1/finals": ["finals"],
    **{f"/v1/boards/{board}/entries": ["entries"] for board in SCORES},
    **{f"/v1/explain/xp/{member}": ["sums"] for member in (GUEST, USER)},
    **{f"/v1/explain/laps/{member}": ["ranked", "parts"] for member in (GUEST, USER)},
    **{
        f"/v1/boards/{board}": ["definition", "generation", "version"]
        for board in BOARDS
        if board != "retired"
    },
}


def merge(agent, into=USER):
    return agent.api.send("POST", f"/v1/members/{GUEST}/merge", {"into": into})


def write(agent):
    agent.set_clock(noon(MONDAY))
    for board, definition in BOARDS.items():
        agent.api.send("PUT", f"/v1/boards/{board}", definition)
    amounts = (GUEST, 10), (GUEST, -3), (USER, 20), (RIVAL, 25)
    agent.write("xp", *({"member": member, "add": amount} for member, amount in amounts))
    agent.write("laps", {"member": GUEST, "score": 59, "data": {"kart": 7}})
    agent.write("laps", {"member": USER, "score": 61}, {"member": RIVAL, "score": 60})
    merge(agent)
    agent.write("cup", {"member": RIVAL, "add": 40})
    moved = BOARDS["cup"] | {"windows": [SEASON | {"end": MOVED_END}]}
    agent.api.send("PUT", "/v1/boards/cup", moved)
    for board in ("expiring", "reset", "retired"):
        agent.write(board, {"member": RIVAL, "add": 1})

    agent.set_clock(noon(TUESDAY))
    for board in ("expiring", "reset", "retired"):
        wait_for_version(agent, board, MONDAY, 0)
    agent.api.send("POST", "/v1/boards/reset/reset", DAILY)
    agent.api.send("DELETE", "/v1/boards/reset/generations", None, {"before": 1})
    agent.api.send("DELETE", "/v1/boards/retired")
    agent.api.send("DELETE", "/v1/boards/retired/generations")
    for board in ("cup", "expiring", "reset"):
        agent.write(board, {"member": RIVAL, "add": 2})

    agent.set_clock(RECORDED_AT)
    wait_for(lambda: scores(agent), SCORES)
    wait_for(lambda: finals(agent), FINALS)


def scores(agent):
    return {board: agent.scores(board) for board in SCORES}


def finals(agent):
    def score_or_code(board, day, generation):
        response = read(agent, f"{final(board, day)}/{RIVAL}?generation={generation}")
        return response if isinstance(response, str) else response["score"]

    return {key: score_or_code(*key) for key in FINALS}


def read_all(agent):
    return {path: {name: agent.api.get(path)[name] for name in READS[path]} for path in READS}
