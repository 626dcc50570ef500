"""Plays through Flask's test client, against two real regions."""

import re
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import date

from app import app
from scores import game, start_of
from tallyring import Entry
from words import answer, mark

TODAY, TOMORROW = date(2060, 3, 10), date(2060, 3, 11)


class Player:
    def __init__(self, utc_offset_h=0):
        self.browser = app.test_client()
        self.browser.set_cookie("utc_offset", str(utc_offset_h * 60))
        self.browser.get("/")

    def post(self, path, **form):
        response = self.browser.post(path, data=form, follow_redirects=True)
        assert response.status_code == 200
        return response.text

    def solve(self, day=TODAY):
        page = self.post("/guess", word=answer(day), day=day)
        assert "Solved!" in page
        return page

    def sign_in(self, name, password="correct horse"):
        return self.post("/sign-in", name=name, password=password)

    def standings(self):
        return " ".join(re.sub("<.*?>", " ", self.browser.get("/standings").text).split())

    def wait_for(self, text):
        """Poll, because `converge` does not wait for final standings."""
        deadline_s = time.monotonic() + 60
        while text not in (standings := self.standings()):
            assert time.monotonic() < deadline_s, standings
            time.sleep(0.1)


def test_a_letter_of_the_word_explains_one_letter_of_the_guess():
    hints = [hint for _, hint in mark("lllal", "tally")]
    assert hints == ["elsewhere", "absent", "correct", "elsewhere", "absent"]


def test_double_taps_count_once(ring):
    def tap(player):
        player.solve()
        player.post("/like", liked="yes")

    with ThreadPoolExecutor(2) as threads:
        for player in [Player() for _ in range(20)]:
            list(threads.map(tap, [player, player]))
    ring.converge()
    assert "20 solved, 20 liked" in player.standings()

    player.post("/like", liked="no")
    ring.converge()
    assert "20 solved, 19 liked" in player.standings()


def test_rank_and_neighbors(ring):
    game.write(*(Entry("times", n, score=n + 0.5, at=start_of(TODAY)) for n in range(1599)))
    ann = Player()
    assert "five letters from A to Z" in ann.post("/guess", word="four")
    ann.post("/guess", word="WRONG")
    ring.advance(seconds=27)
    ring.converge()
    page = ann.solve()
    assert "puts you at number 48." in page
    assert "Just ahead of you is a guest, with 46.5 s." in page
    ring.converge()
    assert "You are 48th, top 3% 46 Guest 45.5 s 47 Guest 46.5 s 48 Guest 47.0 s" in ann.standings()


def test_a_guest_keeps_the_score_and_the_like(ring):
    laptop = Player()
    laptop.sign_in("Ann")
    phone = Player()
    guest_cookie = phone.browser.get_cookie("session").value
    phone.solve()
    phone.post("/like", liked="yes")
    assert "another password" in phone.sign_in("Ann", "a wrong one")
    assert "Solved!" in phone.sign_in("ann")
    phone.wait_for("1 solved, 1 liked ♥ Unlike You are 1st, top 100% 1 Ann 10.0 s")

    # The next people on this phone are new guests, even if it still has the first guest's cookie.
    assert "Solved!" not in phone.post("/sign-out")
    phone.solve()
    phone.browser.set_cookie("session", guest_cookie)
    phone.solve()
    ring.converge()
    laptop.standings()  # repeats the merge
    ring.converge()
    assert "3 solved" in laptop.standings()


def test_each_time_zone_plays_its_own_date(ring):
    ring.advance(hours=14)  # morning in Tokyo, and the evening before in Los Angeles
    tokyo, los_angeles = Player(utc_offset_h=9), Player(utc_offset_h=-8)
    tokyo.solve(TOMORROW)
    los_angeles.solve(TODAY)
    los_angeles.sign_in("Lana")
    los_angeles.wait_for("1 Lana")
    assert "new day" in tokyo.post("/guess", word="stale", day=TODAY)

    ring.advance(hours=9, minutes=59)  # the date's last minute on Earth
    last = Player(utc_offset_h=-12)
    last.post("/guess", word="wrong")
    last.solve(TODAY)
    Player(utc_offset_h=14).solve(date(2060, 3, 12))
    ring.converge()
    assert "2 solved" in last.standings()
    assert "1 solved" in tokyo.standings()
    assert "winners" not in tokyo.standings()

    ring.advance(hours=2)
    tokyo.wait_for("Wednesday's certified winners 1 Lana 10.0 s 2 Guest 20.0 s")


def test_a_score_in_a_stopped_region_reaches_the_account_later(ring):
    ann, bob = Player(), Player()
    ring.partition("eu")
    ann.solve()
    ring.stop("eu")
    ann.sign_in("Ann")
    bob.solve()
    ring.converge()
    assert "You are 1st" in bob.standings()
    assert "1 solved, 0 liked ♡ Like Fastest" in ann.standings()

    ring.heal()
    ring.start("eu")
    ann.wait_for("2 solved, 0 liked ♡ Like You are 1st, top 50% 1 Ann 10.0 s")


def test_play_continues_without_any_region(ring):
    ring.stop("eu")
    ring.stop("us")
    ann = Player()
    assert "puts you at" not in ann.solve()
    ann.sign_in("Ann")
    assert "unavailable" in ann.standings()

    ring.start("us")
    ann.wait_for("1 solved, 0 liked ♡ Like You are 1st, top 100% 1 Ann 10.0 s")
