"""The README, followed as it is printed."""

import re
from itertools import permutations

import pytest

from harness.pages import ROOT, block, follow, inline
from harness.pages.markdown import assert_shows
from harness.pages.steps import make_run
from harness.pages.terminal import Terminal

README = "README.md"
PERFORMANCE = "docs/performance.md"
RESULTS = "bench/results.md"
CELERY = "docs/redis/celery.md"
NOT_RUN = {
    "python3.15 -m venv .venv-demo": "test_install_page.py types it, with the real pip",
    "source .venv-demo/bin/activate": "the same",
    "make test": "the suite cannot run itself",
    "make docs": "it downloads the site's tools, as `make wide PART=site` does",
}

TASK = """
import signal
from pathlib import Path

from django.core.cache import cache


@app.task(acks_late=True, reject_on_worker_lost=True)
def greet_at_the_second_attempt():
    if not Path("was-killed").exists():
        Path("was-killed").touch()
        signal.raise_signal(signal.SIGKILL)
    return f"Hello, {cache.get('name')}"
"""

SEND = """
from django.core.cache import cache
from shop.celery import greet_at_the_second_attempt

cache.set("name", "Ada")
print(greet_at_the_second_attempt.delay().get(timeout=60))
"""


def test_the_application_is_that_of_the_example():
    assert (ROOT / "examples/seats.py").read_text("utf-8").endswith(block(README, "class Seats"))


@pytest.mark.wide
def test_a_member_joins_gets_a_command_and_leaves_with_raft_by_itself(tmp_path):
    print_voters = "print([voter.id for voter in raft.get_configuration().configuration.voters])"
    program = re.sub(
        r"(?m)^( +)await second\.(join|leave)\(.*\n",
        rf"\g<0>\1{print_voters}\n",
        block(README, "class Inbox"),
    )
    (tmp_path / "program.py").write_text(program)
    with Terminal(tmp_path) as terminal:
        output = terminal.run("$ python program.py")
    assert_shows("['n1', 'n2']\nn2 got b'hello'\n['n1']", output, numbers_vary=False)
    assert "Traceback" not in output


def survive_the_leader(reader):
    run, _ = block(README, "make run").splitlines(keepends=True)
    reader.run(block(README, "$ pip install").splitlines()[-1])
    make_run(reader, run)
    assert "<html" in reader.enter("curl --fail http://127.0.0.1:8101")
    failover = block(README, "kill -9")
    reader.run(failover)
    read = failover.partition("LEADER_PID\n")[2]
    urls = [f"http://127.0.0.1:{port}" for port in (8101, 8102, 8103)]
    for members in permutations([reader.replace[url] for url in urls]):  # any may have led
        reader.replace.update(zip(urls, members, strict=True))
        reader.run(read)
    reader.interrupt(reader.servers[-1])


def sell_a_seat_once(reader):
    reader.run(block(README, "rafthttp dev"))
    reader.run(block(README, "user=bob"))
    reader.interrupt(reader.servers[-1])


def run_a_task_whose_process_is_killed(reader):
    """The reader's own project is that of the guide for Celery."""
    reader.enter(inline(README, "pip install '.[server,speed]'"))
    reader.run(block(README, "$ rafthttp member"))
    assert "<html" in reader.enter("curl --fail http://127.0.0.1:8100")
    reader.enter("pip install django celery")
    reader.enter("django-admin startproject shop .")
    reader.append("shop/settings.py", block(README, "CELERY_BROKER_URL"))
    reader.save("shop/celery.py", block(CELERY, "autodiscover_tasks") + TASK)
    reader.enter("celery -A shop worker --concurrency 1")
    assert "Hello, Ada" in reader.enter("python manage.py shell", then=SEND)
    assert (reader.directory / "was-killed").exists()


@pytest.mark.wide
def test_the_readme_works_as_it_is_printed():
    with follow(README, not_run=NOT_RUN) as reader:
        reader.directory = ROOT
        survive_the_leader(reader)
        sell_a_seat_once(reader)
        reader.go_to_host("with-django")
        run_a_task_whose_process_is_killed(reader)


def cells_after(page, first_cell):
    (row,) = re.findall(rf"(?m)^\| {re.escape(first_cell)} \| (.*) \|$", (ROOT / page).read_text())
    return row.split(" | ")


@pytest.mark.parametrize(
    ("page", "headline", "load"),
    [
        (
            README,
            "a read among 50,000 sessions on a busy host",
            "50,000 sessions, the next 15,000 reads",
        ),
        (README, "a read on a quiet host, every 2 to 8 s", "a quiet host, one read every 2 to 8 s"),
        (PERFORMANCE, "a Django request that reads its session", "a Django request with a session"),
        (
            PERFORMANCE,
            "a login and then ten reads, on average per call",
            "visits: a login, then 10 reads across the hosts",
        ),
        (
            PERFORMANCE,
            "a request with Flask-Session's defaults",
            "a request with Flask-Session's defaults",
        ),
        (PERFORMANCE, "REST framework's throttle", "REST framework's `UserRateThrottle`"),
    ],
)
def test_the_speed_of_reads_is_that_of_the_results_to_two_digits(page, headline, load):
    _, *shown = cells_after(page, headline)
    _, ours_us, redis_us, ratio = (cell.replace(",", "") for cell in cells_after(RESULTS, load))
    measured = [float(ours_us) / 1000, float(redis_us) / 1000, float(ratio)]
    assert [float(cell.removesuffix(" ms")) for cell in shown] == [
        float(f"{figure:.2g}") for figure in measured
    ]
