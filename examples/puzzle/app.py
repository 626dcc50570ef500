"""The web application. Accounts and guesses are in its own database, and scores in Tallyring."""

import os
import re
import sqlite3
from contextlib import closing
from datetime import UTC, date, datetime
from time import time
from typing import Any
from uuid import uuid4

import scores
from flask import Flask, flash, g, redirect, render_template, request, session, url_for
from tallyring import Refused, TallyringError
from werkzeug import Response
from werkzeug.security import check_password_hash, generate_password_hash
from words import GUESS_COST_S, answer, mark

SCHEMA = """
CREATE TABLE IF NOT EXISTS accounts (name PRIMARY KEY COLLATE NOCASE, password_hash, player);
CREATE TABLE IF NOT EXISTS guesses (player, day, word, at, PRIMARY KEY (player, day, word));
CREATE TABLE IF NOT EXISTS merges (guest PRIMARY KEY, player, day);
CREATE INDEX IF NOT EXISTS merges_by_player ON merges (player)
"""

app = Flask(__name__)
app.secret_key = os.environ["SECRET_KEY"]
app.config.update(SESSION_COOKIE_SAMESITE="Lax", SESSION_REFRESH_EACH_REQUEST=False)


def sql(statement: str, *values: object) -> list[Any]:
    """Run and commit one statement."""
    with closing(sqlite3.connect("puzzle.db")) as database, database:
        database.executescript(SCHEMA)
        return database.execute(statement, values).fetchall()


def guesses() -> dict[str, float]:
    """The player's guesses of today with their times, oldest first."""
    query = "SELECT word, at FROM guesses WHERE player = ? AND day = ? ORDER BY rowid"
    return dict(sql(query, g.player, str(g.day)))


def home(message: str = "", after: str | None = None) -> Response:
    """Return to the page, whose standings then include the write at `after`."""
    if message:
        flash(message)
    return redirect(url_for("page", after=after), 303)


@app.before_request
def identify() -> Response | None:
    """Find the player, who starts as a guest, and the date in the player's time zone."""
    # A browser that missed the response to its sign-in still has the merged guest's ID.
    if "player" not in session or sql("SELECT 1 FROM merges WHERE guest = ?", session["player"]):
        session["player"], session.permanent = uuid4().hex, True
    offset_min = min(max(request.cookies.get("utc_offset", 0, type=int), -12 * 60), 14 * 60)
    g.player = session["player"]
    g.day = datetime.fromtimestamp(time() + offset_min * 60, UTC).date()
    if request.form.get("day") not in (None, str(g.day)):
        return home("A new day has begun, with a new word.")
    return None


@app.get("/")
def page() -> str:
    """Show the puzzle. Its standings load separately, so that an outage does not delay play."""
    word, guessed = answer(g.day), guesses()
    rows = [mark(each, word) for each in guessed]
    return render_template("page.html", rows=rows, is_solved=word in guessed, cost_s=GUESS_COST_S)


@app.post("/guess")
def guess() -> Response:
    """Record a guess. The server measures the time, starting at the first one."""
    word, guessed, now, position = request.form["word"].strip().lower(), guesses(), time(), None
    if not re.fullmatch("[a-z]{5}", word):
        return home("A guess has five letters from A to Z.")
    if answer(g.day) in guessed:
        return home()
    if word == answer(g.day):  # submit first: after a crash, the player can then send it again
        seconds = now - min(guessed.values(), default=now) + GUESS_COST_S * (len(guessed) + 1)
        solve = scores.submit(g.player, g.day, seconds)
        position = solve.position
        if solve.rank is not None:
            flash(f"Your time puts you at number {solve.rank}.")
            if ahead := [row for row in solve.neighbors if row.rank < solve.rank]:
                name = ahead[0].profile.name if ahead[0].profile else "a guest"
                flash(f"Just ahead of you is {name}, with {ahead[0].score:.1f} s.")
    sql("INSERT OR IGNORE INTO guesses VALUES (?, ?, ?, ?)", g.player, str(g.day), word, now)
    return home(after=position)


@app.post("/like")
def like() -> Response:
    """Set the like instead of toggling it, so that a double tap does not undo it."""
    is_liked = request.form["liked"] == "yes"
    session["like"] = scores.set_like(g.player, g.day, is_liked, session.get("like"))
    return home(after=session["like"])


@app.post("/sign-in")
def sign_in() -> Response:
    """Sign a guest in. A new name creates an account."""
    name, password = request.form["name"].strip(), request.form["password"]
    if "name" in session:
        return home()
    if not (1 <= len(name) <= 24 and name.isprintable() and len(password) >= 8):
        return home("A name has 1 to 24 printable characters, and a password at least 8.")
    account = name, generate_password_hash(password), uuid4().hex
    sql("INSERT OR IGNORE INTO accounts VALUES (?, ?, ?)", *account)
    ((name, password_hash, player),) = sql("SELECT * FROM accounts WHERE name = ?", name)
    if not check_password_hash(password_hash, password):
        return home("That name has another password.")
    sql("INSERT OR IGNORE INTO merges VALUES (?, ?, ?)", g.player, player, str(g.day))
    sql("UPDATE OR IGNORE guesses SET player = ? WHERE player = ?", player, g.player)
    session.update(player=player, name=name)
    return home()


@app.post("/sign-out")
def sign_out() -> Response:
    """Continue as a new guest. With the earlier ID, a repeated merge would take its results."""
    session.clear()
    return home()


@app.get("/standings")
def standings() -> str:
    """Show the standings. A guest's result may arrive late, so merges repeat for three days."""
    after = request.args.get("after")
    pending = sql("SELECT guest, day FROM merges WHERE player = ? AND day NOT NULL", g.player)
    for guest, day in pending:
        signed_in = date.fromisoformat(day)
        try:
            merged = scores.merge_guest(guest, g.player, session["name"], signed_in)
        except Refused as error:  # for example, the guest is banned
            app.logger.warning("cannot merge %s: %s", guest, error)
            continue
        after = request.args.get("after", merged)
        if (g.day - signed_in).days >= 3:
            sql("UPDATE merges SET day = NULL WHERE guest = ?", guest)
    return render_template("standings.html", **scores.standings(g.player, g.day, after))


@app.errorhandler(TallyringError)
def unavailable(error: TallyringError) -> tuple[str, int]:
    """Report an error that the client could not hide by failing over or queueing."""
    app.logger.warning("Tallyring: %s", error)
    return "<p>The standings are unavailable right now.</p>", 503
