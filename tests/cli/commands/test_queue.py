"""`rafthttp queue` and the queues in `status`, with an application that has only a `Node`."""

import asyncio
import json
import queue
import re
import sys
from base64 import b64decode
from contextlib import asynccontextmanager

import pytest
from pydantic import SecretStr

from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import TIMEOUT_SECONDS, until
from rafthttp import AsyncClient, QueueFullError, cli
from rafthttp.client.features.queues import ClientConsumer
from rafthttp.features.feature import shortened
from rafthttp.features.queues import calls
from rafthttp.features.queues.arguments import write_body
from rafthttp.features.queues.task_versions import Age, add_age
from rafthttp.http import Role, new_secret, read_secrets, role_key, write_secret

ODD, SHOWN = "<b>\n\x1b[2J\u202e", r"<b>\n\x1b[2J\u202e"


class Operator:
    def __init__(self, nodes, directory, capsys):
        self.node, self.key_file, self._capsys = nodes.running[0], directory / "secret", capsys

    async def run(self, *arguments, code=0):
        """Return the lines of the output, with single spaces."""
        at = "--url", self.node.address, "--secret-file", str(self.key_file)
        assert await asyncio.to_thread(cli.run, [*arguments, *at]) == code
        lines = "".join(self._capsys.readouterr()).removesuffix("\n").split("\n")
        assert all(map(str.isprintable, lines))
        return [" ".join(line.split()) for line in lines]

    async def kill(self, name, count, error):
        """Turn messages into dead letters."""
        taken = queue.SimpleQueue()
        async with AsyncClient([self.node.address], key_file=self.key_file) as client:
            consumer = ClientConsumer(client, taken.put)
            consumer.set_prefetch([name], count)
            for _ in range(count):
                delivery = await asyncio.to_thread(taken.get, timeout=TIMEOUT_SECONDS)
                consumer.dead_letter(delivery.number, error=error)
            await consumer.aclose()


@asynccontextmanager
async def operating(directory, capsys, size=1):
    async with TypedNodes(directory, Empty, size) as nodes:
        yield Operator(nodes, directory, capsys), nodes


@pytest.mark.wide
async def test_an_operator_reads_revives_and_purges_and_sees_only_text(tmp_path, capsys):
    async with operating(tmp_path, capsys) as (operator, _):
        run, node = operator.run, operator.node
        assert await run("queue", "list") == ["There are no queues"]
        assert await run("queue", "list", "mail") == ["There is no such queue"]
        numbers = [await node._ask(calls.put(ODD, b"private\xff" + ODD.encode())) for _ in range(3)]
        await operator.kill(ODD, 3, f"secret{ODD}")
        await node._ask(calls.put("mail", b"x" * 300, priority=7))
        await node._ask(calls.put("mail", b"", delay=3600))

        _, odd, mail = await run("queue", "list")
        assert odd == f"{SHOWN} 0 0 0 0 0 3 3 - 0 B of 67.1 MB dead letters"
        size = r"\d+ B due, \d+ B delayed, of 67.1 MB each"
        assert re.fullmatch(rf"mail 1 1 0 0 0 0 0 \S+ s {size} no consumer", mail)
        status = await run("status")
        assert (status[-2][:4], status[-1]) == ("mail", odd)
        assert not re.search("private|secret", "".join(await run("status", "--json")))
        assert [json.loads(one)["name"] for one in await run("queue", "list", "<", "--json")] == [
            ODD
        ]

        _, letter = await run("queue", "show", ODD, "--dead", "--count=1")
        assert letter.endswith(rf"secret{SHOWN} - private\xff{SHOWN}")
        first, second = map(json.loads, await run("queue", "show", "mail", "--json"))
        assert (first["priority"], first["size_bytes"], first["body"]) == (7, 300, "x" * 200)
        assert second["state"] == "delayed"
        assert await run("queue", "show", "mail", "--dead") == ["mail has no dead letters"]

        one = f"--message={numbers[0]}"
        assert await run("queue", "revive", ODD, one) == [f"Revived dead letters of {SHOWN}: 1"]
        assert "no dead letter" in (await run("queue", "revive", ODD, one, code=1))[1]
        assert (await run("queue", "purge", ODD))[0].endswith(f"messages of {SHOWN}: 1")
        assert (await run("queue", "revive", ODD))[0].endswith(": 2")
        await operator.kill(ODD, 2, "")
        assert await run("queue", "purge", ODD, "--dead") == [f"Removed dead letters of {SHOWN}: 2"]
        assert len(await run("queue", "list")) == 2
        for verb in ("show", "revive", "purge"):
            assert (await run("queue", verb, "mial", code=1))[0].endswith("Did you mean 'mail'?")
        assert (await run("queue", "limit", "1MB", "mial"))[0].startswith("There is no queue mial")


@pytest.mark.slow
async def test_secrets_are_masked_in_text_and_json_unless_raw_is_given(tmp_path, capsys):
    async with operating(tmp_path, capsys) as (operator, _):
        body = write_body(["x" * 300, SecretStr("hunter2")], {"to": ODD})
        await operator.node._ask(calls.put("task/mail", body))
        await operator.kill("task/mail", 1, "OSError: hunter2 is wrong")
        show = "queue", "show", "task/mail", "--dead"
        arguments = f"('{'x' * 200}…', ***, to='{SHOWN}')"
        assert (await operator.run(*show))[1].endswith(f"OSError: *** is wrong mail {arguments}")
        (line,) = await operator.run(*show, "--json")
        assert "hunter2" not in line
        assert json.loads(line).items() >= {"task": "mail", "body": arguments}.items()
        assert (await operator.run(*show, "--raw"))[1].count("hunter2") == 2
        (line,) = await operator.run(*show, "--raw", "--json")
        assert b64decode(json.loads(line)["body_base64"]) == add_age(body, Age(1, is_exact=True))


@pytest.mark.wide
async def test_a_number_finds_a_message_in_every_state_but_in_no_other_queue(tmp_path, capsys):
    async with operating(tmp_path, capsys) as (operator, _):
        node = operator.node
        states = ("dead", "held", "waiting")
        numbers = {state: await node._ask(calls.put("mail", b"")) for state in states}
        numbers["delayed"] = await node._ask(calls.put("mail", b"", delay=3600))
        await node._ask(calls.put("other", b""))
        await operator.kill("mail", 1, "")
        async with AsyncClient([node.address], key_file=operator.key_file) as client:
            taken = []
            consumer = ClientConsumer(client, taken.append)
            consumer.set_prefetch(["mail"], 1)
            await until(lambda: taken, "a message is held")
            for state, number in numbers.items():
                _, row = await operator.run("queue", "show", "mail", f"--message={number}")
                assert row.startswith(f"{number} {state} 0")
                (line,) = await operator.run(
                    "queue", "show", "other", f"--message={number}", code=1
                )
                assert line.endswith(f"other has no message or dead letter {number}")
            await consumer.aclose()


async def test_the_report_of_a_dead_letter_is_shown_as_such(tmp_path, capsys):
    async with operating(tmp_path, capsys) as (operator, _):
        await operator.node._ask(calls.put("mail", b"letter"))
        async with AsyncClient([operator.node.address], key_file=operator.key_file) as client:
            taken = []
            consumer = ClientConsumer(client, taken.append, takes_reports=True)
            consumer.set_prefetch(["mail"], 1)
            await until(lambda: taken, "the message is held")
            consumer.dead_letter(taken[0].number, error="rejected")
            await until(lambda: taken[1:], "its report is held")
            await consumer.aclose()
        _, row = await operator.run("queue", "show", "mail")
        assert re.fullmatch(r"\d+ waiting report .* rejected - letter", row)
        for flags, expected in (([], ("waiting", True)), (["--dead"], ("dead", False))):
            (fields,) = map(
                json.loads, await operator.run("queue", "show", "mail", "--json", *flags)
            )
            assert (fields["state"], fields["is_report"]) == expected


@pytest.mark.wide
async def test_a_pipe_gets_the_largest_body_exactly_and_a_terminal_only_text(
    tmp_path, capsysbinary, monkeypatch
):
    async with operating(tmp_path, capsysbinary) as (operator, _):

        async def show_raw(body):
            number = await operator.node._ask(calls.put("mail", body))
            at = "--url", operator.node.address, "--secret-file", str(operator.key_file)
            words = ["queue", "show", "mail", "--raw", f"--message={number}", *at]
            assert await asyncio.to_thread(cli.run, words) == 0
            return capsysbinary.readouterr().out

        largest = bytes(range(256)) * (32 << 10)
        assert await show_raw(largest) == largest
        monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
        assert await show_raw(ODD.encode()) == f"{SHOWN}\n".encode()


@pytest.mark.slow
async def test_the_key_of_administrators_sets_limits_and_another_secret_does_not(tmp_path, capsys):
    async with operating(tmp_path, capsys) as (operator, _):
        run, put = operator.run, calls.put("mail", bytes(500))
        (secret,) = read_secrets(operator.key_file)
        operator.key_file = tmp_path / "admin"
        write_secret(operator.key_file, role_key(secret, Role.ADMIN))
        await operator.node._ask(put)
        for which, text in ((["mail"], "1.0 kB full; no consumer"), ([], "900 B of 1.0 kB.")):
            assert (await run("queue", "limit", "1kB", *which))[0].endswith("is 1.0 kB")
            async with asyncio.timeout(TIMEOUT_SECONDS):  # a member keeps its overview briefly
                while not (await run("status"))[-1].endswith(text):
                    pass
            with pytest.raises(QueueFullError):
                await operator.node._ask(put)
            assert (await run("queue", "limit", "0", *which))[0].endswith("is the default")
        await operator.node._ask(put)
        assert len(await run("queue", "limit", "-1", code=2)) == 1  # it is no size
        for bad in (["limit", "1kB", ""], ["purge", ""], ["show", "\udcff"]):
            assert len(await run("queue", *bad, code=1)) == 1
        operator.key_file = tmp_path / "other"
        write_secret(operator.key_file, new_secret())
        assert "--secret-file" in (await run("queue", "purge", "mail", code=1))[0]


@pytest.mark.slow
async def test_limit_says_when_that_of_all_queues_is_lower(tmp_path, capsys):
    async with operating(tmp_path, capsys) as (operator, _):
        await operator.node._ask(calls.put("mail", b""))
        for arguments, text in (
            (["1GB", "mail"], "all queues together is lower, and applies first: 268.4 MB"),
            (["1GB"], "The limit of all queues together is 1.0 GB"),
            (["1GB", "mail"], "The limit of mail is 1.0 GB"),
            (["1MB"], "lower than the limit of mail, 1.0 GB"),
            (["0", "mail"], "all queues together is lower, and applies first: 1.0 MB"),
        ):
            assert text in (await operator.run("queue", "limit", *arguments))[-1]


@pytest.mark.wide
async def test_the_list_has_all_pages_and_nothing_is_done_without_a_quorum(tmp_path, capsys):
    async with operating(tmp_path, capsys, 3) as (operator, nodes):
        names = [f"{number:04}" for number in range(1001)]
        for start in range(0, len(names), 100):
            puts = [calls.put(name, b"") for name in names[start : start + 100]]
            await asyncio.gather(*map(operator.node._ask, puts))
        assert [line[:4] for line in await operator.run("queue", "list")][1:] == names
        assert (await operator.run("status"))[-1].startswith("These are 50 of 1,001 queues")
        await nodes.stop(1)
        await nodes.stop(2)
        assert len(await operator.run("queue", "list", "--timeout=0.5", code=3)) == 1


@pytest.mark.slow
async def test_a_listed_name_means_its_queue_unless_another_has_exactly_that_name(tmp_path, capsys):
    async with operating(tmp_path, capsys) as (operator, _):
        names = ["x" * 205, "-mail", "a\xa0b", "b\n", r"b\n", "c\n\t", "c\\n\t"]
        for name in names:
            await operator.node._ask(calls.put(name, b"body"))
        assert len(await operator.run("queue", "list", r"a\xa0")) == 2
        assert "body" in (await operator.run("queue", "show", r"a\xa0b"))[1]
        for text in ("-mail", r"a\xa0b", r"b\n", shortened("x" * 205)):
            await operator.run("queue", "purge", text, "--yes")
        (line,) = await operator.run("queue", "purge", r"c\n\t", code=1)
        assert all(repr(name) in line for name in names[-2:])
        queues = map(json.loads, await operator.run("queue", "list", "--json"))
        assert {queue["name"] for queue in queues if queue["waiting"]} == {"b\n", *names[-2:]}


@pytest.mark.slow
async def test_very_many_dead_letters_are_revived_in_parts(tmp_path, capsys, monkeypatch):
    monkeypatch.setattr("rafthttp.cli.commands.queue.DEAD_MAX", 2)
    monkeypatch.setattr("rafthttp.cli.commands.queue.LISTED_MAX", 2)
    async with operating(tmp_path, capsys) as (operator, _):
        for _ in range(5):
            await operator.node._ask(calls.put("task/mail", b""))
        await operator.kill("task/mail", 5, "")
        lines = await operator.run("queue", "revive", "task/mail")
        assert lines == ["Revived dead letters of task/mail: 5"]
        messages = await operator.node._ask(calls.peek("task/mail"))
        assert [message.state for message in messages] == ["waiting"] * 5
