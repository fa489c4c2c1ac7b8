"""Each page about building begins with a whole program, which prints what the page shows."""

import re
import shutil

import pytest

from harness.pages import ROOT, Terminal, assert_shows, block, run_python
from harness.waiting import wait_until
from rafthttp import Node, StateMachine, command

BROADCAST = "docs/how-to/building/broadcast.md"
CLIENT = "docs/how-to/building/use-a-client.md"
JOB = "docs/how-to/building/run-a-job.md"
LOCK = "docs/how-to/building/take-a-lock.md"
RELEASE = "docs/how-to/building/release-a-change.md"
RETRY = "docs/how-to/building/retry-safely.md"
STATE = "docs/how-to/building/share-state.md"
TASK = "docs/how-to/building/run-a-task.md"
TESTS = "docs/how-to/building/test-your-application.md"
WORKERS = "docs/how-to/building/which-object.md"
CACHE = "docs/how-to/building/use-the-cache.md"


def follow(directory, program, console):
    """Save a program under the name that the commands use, and expect exactly the shown output."""
    name = re.search(r"(\w+)(?:\.py|:app)", console.replace("service:app", ""))[1]
    (directory / f"{name}.py").write_text(program)
    # curl's progress and a lone node's log go to standard error, and JSON has no line end.
    shown = re.sub(r"(?m)^\$ .*\n", "", console)
    quiet = {"$ curl": "$ curl -s -w '\\n'", ".py\n": ".py 2>/dev/null\n"}
    with Terminal(directory, quiet) as terminal:
        output = terminal.run(
            console, started=lambda: terminal.ready("127.0.0.1:8000", path="/raft/healthz")
        )
    assert output == shown


@pytest.mark.parametrize("page", [BROADCAST, CLIENT, JOB, LOCK, RELEASE, RETRY, STATE, TASK, TESTS])
def test_a_page_begins_with_a_program_and_its_output_and_has_no_bold_text(page):
    text = (ROOT / page).read_text("utf-8")
    assert re.findall(r"(?m)^```(\w+)", text.partition("\n## ")[0])[:2] == ["python", "console"]
    assert "**" not in text


def test_the_section_on_workers_begins_with_a_program_and_its_output_and_has_no_bold_text():
    text = (ROOT / WORKERS).read_text("utf-8")
    section = text.partition("\n## Run several workers\n")[2].partition("\n##")[0]
    assert re.findall(r"(?m)^```(\w+)", section) == ["python", "console"]
    assert "**" not in text


def test_the_page_of_the_cache_begins_with_the_member_and_has_no_bold_text():
    text = (ROOT / CACHE).read_text("utf-8")
    assert text.partition("```")[2].startswith("console\n$ rafthttp member")
    assert "**" not in text


@pytest.mark.slow
@pytest.mark.varying
async def test_a_model_is_validated_when_it_is_created_and_not_again():
    code = block(STATE, "BaseModel") + "    orders = (await node.read()).orders\n"
    page = await run_python(code, Node=Node, StateMachine=StateMachine, command=command)
    assert page.orders == [page.Order(item="tea", count=2)]
    with pytest.raises(ValueError, match="greater than 0"):
        page.Order(item="tea", count=0)
    async with Node(page.Shop) as node:
        await node.call(page.Shop.place, page.Order.model_construct(item="tea", count=0))
        assert (await node.read()).orders[0].count == 0


@pytest.mark.slow
@pytest.mark.process
class TestPrograms:
    def test_a_seat_is_booked_once(self, tmp_path):
        follow(tmp_path, block(STATE, "class Seats"), block(STATE, "$ python"))

    def test_one_task_at_a_time_sends_the_invoice(self, tmp_path):
        follow(tmp_path, block(LOCK, "send_invoice"), block(LOCK, "$ python"))

    @pytest.mark.wide
    def test_an_order_gets_its_receipt(self, tmp_path):
        (tmp_path / "orders.py").write_text(block(TASK, "class Shop"))
        with Terminal(tmp_path) as terminal:
            terminal.run(
                block(TASK, "$ uvicorn"),
                started=lambda: terminal.ready("127.0.0.1:8000", path="/raft/healthz"),
            )
            terminal.servers[0].wait_for("receipt for tea")

    def test_a_subscriber_gets_a_broadcast(self, tmp_path):
        follow(tmp_path, block(BROADCAST, "asyncio.run"), block(BROADCAST, "$ python"))

    @pytest.mark.wide
    def test_the_workers_share_a_count(self, tmp_path):
        follow(tmp_path, block(WORKERS, "workers=True"), block(WORKERS, "$ uvicorn"))

    @pytest.mark.wide
    def test_a_repeated_payment_is_made_once(self, tmp_path):
        follow(tmp_path, block(RETRY, "call_once"), block(RETRY, "$ uvicorn"))

    @pytest.mark.wide
    def test_a_script_writes_an_invoice(self, tmp_path):
        shutil.copytree(ROOT / "examples" / "invoices", tmp_path, dirs_exist_ok=True)
        follow(tmp_path, block(CLIENT, "import Client"), block(CLIENT, "$ uvicorn"))

    @pytest.mark.wide
    def test_the_new_rule_applies_only_to_new_commands(self, tmp_path):
        new = block(RELEASE, "# new")
        old = re.sub(r".*# new\n", "", new)
        steps = re.findall(r"(\$ .*\n)(.*\n)", block(RELEASE, "$ python"))
        with Terminal(tmp_path) as terminal:
            for program, (line, shown) in zip((old, new), steps, strict=True):
                (tmp_path / "release.py").write_text(terminal.local(program))
                assert shown in terminal.run(line)

    @pytest.mark.wide
    def test_the_first_test_passes(self, tmp_path):
        shutil.copy(ROOT / "examples" / "seats.py", tmp_path)
        (tmp_path / "test_seats.py").write_text(block(TESTS, "test_a_booking"))
        with Terminal(tmp_path) as terminal:
            terminal.run(block(TESTS, "$ pytest"))

    @pytest.mark.wide
    def test_three_processes_print_each_report_once(self, tmp_path):
        (tmp_path / "reports.py").write_text(block(JOB, "report for"))
        line, _, shown = block(JOB, "$ rafthttp dev").partition("\n")
        with Terminal(tmp_path) as terminal:
            server = terminal.start(f"{line.removeprefix('$ ')} --port 8000")
            wait_until(lambda: server.output().count("report for") > 2, "three reports")
            output = server.output()
        assert_shows(shown, output)
        times = re.findall(r"report for (.*)\n", output)
        assert len(times) == len(set(times))
