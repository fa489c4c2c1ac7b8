"""The page of `examples/live_seats.py` in a real Chromium."""

import runpy
import shutil
from pathlib import Path

from playwright.sync_api import expect, sync_playwright

from harness.waiting import TIMEOUT_SECONDS

EXAMPLE = Path(__file__).parents[3] / "examples" / "live_seats.py"


def test_the_page_connects_again_after_a_503() -> None:
    html, refusals = runpy.run_path(str(EXAMPLE))["PAGE"], [503]

    def answer(route) -> None:
        if not route.request.url.endswith("/live"):
            route.fulfill(body=html, content_type="text/html")
        elif refusals:
            route.fulfill(status=refusals.pop())
        else:
            route.fulfill(body='data: ["A2"]\n\n', content_type="text/event-stream")

    chromium = shutil.which("chromium") or shutil.which("google-chrome")
    with sync_playwright() as playwright:
        options = ["--disable-gpu", "--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE 127.0.0.1"]
        page = playwright.chromium.launch(executable_path=chromium, args=options).new_page()
        page.route("**/*", answer)  # no request leaves the browser
        page.goto("http://127.0.0.1/")
        expect(page.locator("#A2")).to_be_disabled(timeout=1000 * TIMEOUT_SECONDS)
