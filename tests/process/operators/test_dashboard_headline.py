"""The dashboard is green only while it gets reports without trouble, and says so on a phone, too.

The page comes from a real member. The tests change its reports, as a proxy could.
"""

import json
import re

import pytest
from msgspec import to_builtins
from playwright.sync_api import expect

from harness.servers.browser import find_cut_texts, open_page
from rafthttp.features.jobs.report import summarize_jobs
from rafthttp.features.jobs.status import JobStatus
from rafthttp.features.queues.records import Figures
from rafthttp.features.queues.report import QueueSummary

NO_REPORT = re.compile("^✗ No report from ")

page = pytest.fixture(open_page)


@pytest.fixture
def report(clusters, page):
    """A report of a healthy member, whose dashboard is open."""
    cluster = clusters(1)
    cluster.start_all()
    page.clock.install()
    page.goto(cluster.nodes[0].url)
    expect(page.locator("body")).to_have_class("good")
    return page.evaluate("fetch('servers').then(answer => answer.json())")


def answer_with(page, body):
    """Let the page get this body from now on, or the member's own after None."""
    page.unroute("**/servers")
    if body is not None:
        text = body if isinstance(body, str) else json.dumps(body)
        page.route("**/servers", lambda route: route.fulfill(body=text))
    page.clock.fast_forward(1000)


def jobs(*listed):
    return {"jobs": to_builtins(summarize_jobs(listed))}


def job(name="rates", **fields):
    return JobStatus(name, "always", **fields)


def queues(size_bytes=0, is_deploying=False, **fields):
    queue = to_builtins(Figures("mail", 0, 0, 0, 0, 1, 0, 100, None, 0, 0, 0)) | fields
    summary = QueueSummary(1, 0, 0, 0, size_bytes, 100, [queue], is_deploying=is_deploying)
    return {"queues": to_builtins(summary)}


def test_the_page_goes_on_after_any_answer_that_is_no_report(page, report):
    for body in (
        {"status": "ok"},
        "null",
        "<html>Log in</html>",
        json.dumps(report)[:-1],
        report | {"time": "now"},
        report | {"leaders": None, "asked": "another"},
        report | {"jobs": {"listed": [None]}},
        report | {"servers": [*report["servers"], None]},
    ):
        answer_with(page, body)
        expect(page).to_have_title(f"✗ No report from {report['asked']} \N{EN DASH} raft-http")
        expect(page.locator("#source")).to_have_text(f"as {report['asked']} sees it")
        expect(page.get_by_role("link")).to_have_count(0)
        answer_with(page, None)
        expect(page.locator("body")).to_have_class("good")

    answer_with(page, "[]")
    page.reload()
    expect(page.locator("h1")).to_have_text("No report from this member")
    answer_with(page, report | {"detail": "From a cache."})
    expect(page.locator("#detail")).to_have_text("From a cache.")
    page.clock.fast_forward(10_000)
    expect(page).to_have_title(NO_REPORT)
    expect(page.locator("#detail")).to_contain_text("no longer changes")


def test_the_headline_and_the_tab_name_each_trouble_and_link_to_its_card(page, report):
    failing = [job(name, failures=1) for name in "abc"]
    odd = job("<img src=x>\u202e" + "W" * 200, failures=1)
    joined = "نیک\u200cبخت 👩\u200d💻"
    unlisted = {"queues": queues()["queues"] | {"total": 51, "dead": 1}}
    unknown = {"servers": [report["servers"][0] | {"healthy": None}], "headline": "Not known"}
    paused = {"paused_since": 1, "headline": "Paused"}
    for changes, tone, title in (
        (jobs(job(is_overdue=True)), "warning", "✗ Job rates is overdue"),
        (jobs(job(outcome="interrupted")), "warning", "✗ Job rates was interrupted"),
        (
            jobs(job(is_overdue=True), *failing[:2]),
            "bad",
            "✗ Jobs a and b are failing. Job rates is overdue",
        ),
        (jobs(job(joined, failures=1)), "bad", f"✗ Job {joined} is failing"),
        (jobs(job("ad\u200dmin", failures=1)), "bad", r"✗ Job ad\u{200d}min is failing"),
        (jobs(*failing), "bad", "✗ Jobs a, b and others are failing"),
        (jobs(odd), "bad", r"✗ Job <img src=x>\u{202e}" + "W" * 20 + "… is failing"),
        (queues(waiting=1, consumers=0), "bad", "✗ Queue mail has no consumer"),
        (queues(dead=1), "warning", "✗ Queue mail has dead letters"),
        (queues(size_bytes=80), "bad", "✗ All queues together are nearly full"),
        (queues(size_bytes_max=0), "bad", "✗ Queue mail is nearly full"),
        (
            queues(full="due", waiting=1, consumers=0, dead=1),
            "bad",
            "✗ Queue mail is full. Queue mail has no consumer. Queue mail has dead letters",
        ),
        (
            {"queues": queues(full="all queues", dead=1)["queues"] | {"full": "due"}},
            "bad",
            "✗ All queues together are full. Queue mail has dead letters",
        ),
        (unlisted, "warning", "✗ Further queues have dead letters"),
        (paused, "warning", "✗ Paused"),
        (paused | jobs(*failing[:1]), "bad", "✗ Paused. Job a is failing"),
        (unknown, "unknown", "? Not known"),
        ({"stale_warning": "Old"}, "warning", f"✗ {report['asked']} may be out of date"),
        (
            jobs(job(outcome="done")) | queues(waiting=1, consumers=0, is_deploying=True),
            "good",
            f"✓ {report['headline']}",
        ),
        (
            jobs(*failing[:1]) | queues(dead=1),
            "bad",
            "✗ Job a is failing. Queue mail has dead letters",
        ),
    ):
        answer_with(page, report | changes)
        expect(page).to_have_title(f"{title} \N{EN DASH} raft-http")
        expect(page.locator("h1")).to_have_text(title[2:])
        expect(page.locator("body")).to_have_class(tone)
        expect(page.locator("img")).to_have_count(0)

    page.set_viewport_size({"width": 320, "height": 568})
    expect(page.locator("#queues")).not_to_be_in_viewport()
    page.get_by_role("link", name="Queue mail").click()
    expect(page.locator("#queues .health")).to_be_in_viewport()


def test_the_headline_keeps_the_focus_of_the_keyboard_while_it_changes(page, report):
    headline, focused = page.locator("h1"), page.locator(":focus")
    answer_with(page, report | queues(dead=1))
    page.get_by_role("link", name="Queue mail").focus()
    for changes, link_count, text in (
        (jobs(job(failures=1)) | queues(full="due", dead=1), 3, "Queue mail has dead letters"),
        (queues(full="due"), 1, "Queue mail is full"),
        ({}, 0, report["headline"]),
    ):
        answer_with(page, report | changes)
        expect(headline.get_by_role("link")).to_have_count(link_count)
        expect(focused).to_have_text(text)


def test_a_phone_cuts_off_no_text_and_keeps_the_notice_of_old_figures_in_view(page, report):
    name = "raft-http-0.raft-http.production.svc.cluster.local:8100"
    (server,) = report["servers"]
    times = {"median": 0.888, "p99": 0.999}
    own = server["report"] | {"commit_time": times, "store_logs": times, "last_index": 10**12}
    server |= {"id": name, "report": own, "suffrage": "nonvoter", "lag": 10**9}
    report["servers"].append(server | {"id": "[2001:db8::1]:8100", "reason": "W" * 80})
    report["leaders"][0] |= {"leader": name, "reason": name}
    report |= {"asked": name, "leader": name, "detail": name, "stale_warning": f"Old on {name}"}
    report |= jobs(job("W" * 200, failures=1, error="W" * 300, runs_on=name, last_run=1))
    report |= queues(waiting=10**9, size_bytes_max=10**12)

    for body, notice in ((report, "#stale"), ("{}", "header")):
        answer_with(page, body)
        expect(page.locator(notice)).to_contain_text(re.compile(f"(Old on|No report from) {name}"))
        for width in (320, 360, 390):
            page.set_viewport_size({"width": width, "height": 568})
            assert find_cut_texts(page) == []
            page.locator("#leaders").scroll_into_view_if_needed()
            expect(page.locator(notice)).to_be_in_viewport(ratio=1)
