"""Each page about building begins with a whole program, which prints what the page shows."""

import re
import shutil

import pytest

from harness.pages import ROOT, block, blocks, follow, inline, run_python
from harness.pages.markdown import commands, split_commands
from harness.waiting import wait_until
from rafthttp import Node, StateMachine, command, query

BROADCAST = "docs/features/broadcasts.md"
CLIENT = "docs/state/clients.md"
JOB = "docs/features/jobs.md"
LOCK = "docs/features/locks.md"
RELEASE = "docs/changes/change-your-state.md"
RETRY = "docs/state/errors.md"
STATE = "docs/state/shared-state.md"
TASK = "docs/features/tasks.md"
WORKERS = "docs/processes/run-a-member.md"


@pytest.mark.slow
async def test_a_model_is_validated_when_it_is_created_and_not_again():
    code = block(STATE, "BaseModel") + "    orders = (await node.read()).orders\n"
    page = await run_python(code, Node=Node, StateMachine=StateMachine, command=command)
    assert page.orders == [page.Order(item="tea", count=2)]
    with pytest.raises(ValueError, match="greater than 0"):
        page.Order(item="tea", count=0)
    async with Node(page.Shop) as node:
        await node.call(page.Shop.place, page.Order.model_construct(item="tea", count=0))
        assert (await node.read()).orders[0].count == 0


async def test_a_read_is_a_copy_and_a_query_adds_up():
    names = {"Node": Node, "StateMachine": StateMachine, "command": command}
    shop = await run_python(block(STATE, "BaseModel"), **names)
    report = await run_python(block(STATE, "class Report"), Shop=shop.Shop, query=query)
    async with Node(report.Report) as node:
        await node.call(shop.Shop.place, shop.Order(item="tea", count=2))
        page = await run_python(block(STATE, "copies one order"), node=node)
        assert page.order.item == "a present"
        assert await node.call(report.Report.count_sold, "tea") == 2


async def test_a_retried_order_gets_its_first_id():
    code = block(RETRY, "class Shop") + "    orders = (await node.read()).orders\n"
    page = await run_python(code, Node=Node, StateMachine=StateMachine, command=command)
    assert page.orders == {page.first: "tea"} == {page.second: "tea"}


@pytest.mark.slow
class TestPrograms:
    @pytest.mark.wide
    def test_one_task_at_a_time_sends_the_invoice(self):
        reason = "they need a holder that hangs; tests/cli/commands/test_lock.py runs them"
        of_operator = ["rafthttp lock list", "rafthttp lock release invoice/7 --fence 4182 --yes"]
        with follow(LOCK, not_run=dict.fromkeys(of_operator, reason)) as reader:
            reader.save("invoice.py", block(LOCK, "send_invoice"))
            reader.run(block(LOCK, "$ python"))

    @pytest.mark.wide
    def test_an_order_gets_its_receipt_in_the_server_and_then_in_a_worker(self):
        reason = "they need a dead letter; tests/docs/test_queue_pages.py runs them"
        of_operator = [line for line in commands(TASK) if re.search("queue|RAFTHTTP_URL", line)]
        with follow(TASK, not_run=dict.fromkeys(of_operator, reason)) as reader:
            reader.enter(inline(TASK, "pip install"))
            reader.save("orders.py", block(TASK, "class Shop"))
            reader.run(block(TASK, "$ uvicorn"))
            reader.servers[0].wait_for("receipt for tea")
            reader.interrupt(reader.servers[0])

            reader.run(block(TASK, "$ rafthttp worker"))
            reader.run(block(TASK, "$ curl").partition("\n")[2])
            reader.servers[-1].wait_for("receipt for tea")

    @pytest.mark.wide
    def test_a_subscriber_gets_a_broadcast(self):
        with follow(BROADCAST) as reader:
            reader.save("news.py", block(BROADCAST, "asyncio.run"))
            reader.run(block(BROADCAST, "$ python"))

    @pytest.mark.wide
    def test_the_workers_share_a_count(self):
        of_members = "".join(blocks(WORKERS, "console")).partition("$ uvicorn visits:app")[0]
        reason = "test_operator_pages.py or test_django_tutorial.py runs it"
        not_run = {command: reason for command, _ in split_commands(of_members)} | {
            inline(WORKERS, "rafthttp member theatre.raft:node"): "it opens an interactive shell",
            "rafthttp reload PID": "the tests of the units run it with their process id",
        }
        with follow(WORKERS, not_run=not_run) as reader:
            reader.replace["HOST:PORT"] = "127.0.0.1:8100"
            reader.enter(inline(WORKERS, "rafthttp member --listen"))
            reader.enter(inline(WORKERS, "pip install"))
            reader.save("seats.py", block("README.md", "class Seats"))
            reader.enter(inline(WORKERS, "uvicorn seats:app"))
            reader.interrupt(*reader.servers)

            reader.save("visits.py", block(WORKERS, "workers=True"))
            reader.run(block(WORKERS, "$ uvicorn"))

    @pytest.mark.wide
    def test_a_repeated_payment_is_made_once(self):
        with follow(RETRY) as reader:
            reader.enter(inline(RETRY, "pip install"))
            reader.save("payments.py", block(RETRY, "class Account"))
            reader.run(block(RETRY, "$ uvicorn"))

    @pytest.mark.wide
    def test_a_script_writes_an_invoice_on_the_members_host_and_with_a_key_on_another(self):
        _, bill, _ = block(CLIENT, "$ uvicorn").splitlines()
        create_key, use_key = block(CLIENT, "rafthttp secret --client").splitlines()

        def save_programs():
            shutil.copytree(ROOT / "examples/invoices", reader.directory, dirs_exist_ok=True)
            reader.save("bill.py", block(CLIENT, "import Client"))

        with follow(CLIENT) as reader:
            reader.enter(inline(CLIENT, "pip install"))
            save_programs()
            reader.run(block(CLIENT, "$ uvicorn"))
            reader.run(create_key)
            key = reader.directory / "client.key"
            reader.go_to_host("other")
            save_programs()
            shutil.copy(key, reader.directory)
            reader.run(f"{use_key}\n{bill}\ninvoices: 2\n")

    @pytest.mark.wide
    def test_the_new_rule_applies_only_to_new_commands(self):
        new = block(RELEASE, "# new")
        old = re.sub(r".*# new\n", "", new)
        steps = re.findall(r"\$ .*\n.*\n", block(RELEASE, "$ python"))
        with follow(RELEASE) as reader:
            for program, step in zip((old, new), steps, strict=True):
                reader.save("release.py", program)
                reader.run(step)

    @pytest.mark.wide
    def test_three_processes_print_each_report_once_and_one_on_request(self):
        with follow(JOB) as reader:
            reader.enter(inline(JOB, "pip install"))
            reader.save("reports.py", block(JOB, "report for"))
            reader.run(block(JOB, "$ rafthttp dev"))
            (dev,) = reader.servers
            wait_until(lambda: dev.output().count("report for") > 2, "three reports")
            times = re.findall(r"report for (.*)\n", dev.output())
            assert len(times) == len(set(times))
            assert "report" in reader.enter(inline(JOB, "rafthttp status"))
            reader.run(block(JOB, "job run"), numbers_vary=True)
