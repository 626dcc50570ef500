"""Plays in Chromium, at the size of a small phone."""

import shutil
from datetime import date
from threading import Thread

import pytest
from app import app
from playwright.sync_api import sync_playwright
from werkzeug.serving import make_server
from words import answer

BROWSERS = ("chromium-headless-shell", "chromium", "google-chrome")
CHROMIUM = next(filter(None, map(shutil.which, BROWSERS)), None)  # or else Playwright's own


@pytest.fixture
def url():
    with make_server("127.0.0.1", 0, app, threaded=True) as server:
        Thread(target=server.serve_forever).start()
        yield f"http://127.0.0.1:{server.port}/"
        server.shutdown()


@pytest.fixture
def page():
    with sync_playwright() as driver, driver.chromium.launch(executable_path=CHROMIUM) as browser:
        yield browser.new_page(viewport={"width": 320, "height": 640}, timezone_id="Asia/Tokyo")


def test_solve_like_and_sign_in_while_a_region_is_down(ring, url, page):
    def submit(button, **fields):
        for name, value in fields.items():
            page.fill(f"[name={name}]", value)
        page.get_by_role("button", name=button).click()

    ring.advance(hours=10)  # the next morning in Tokyo
    page.goto(url)
    page.get_by_text("word of 2060-03-11").wait_for()
    submit("Guess", word="zzzzz")
    page.get_by_label("z, absent").first.wait_for()

    ring.stop("eu")
    submit("Guess", word=answer(date(2060, 3, 11)))
    page.get_by_text("You are 1st").wait_for()
    submit("Like")
    page.get_by_text("1 solved, 1 liked").wait_for()

    name = "<b>WWWWWWWWWWWWWWWWW</b>"
    submit("Sign in", name=name, password="correct horse")
    page.get_by_role("row", name=f"1 {name} 20.0 s").first.wait_for()
    assert page.evaluate("document.documentElement.scrollWidth") <= 320
