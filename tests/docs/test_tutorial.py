"""The tutorials for the key-value service, FastAPI and Flask, followed as they are printed."""

import re
import signal
from pathlib import Path

import pytest

from harness.pages import ROOT, Terminal, block, blocks, follow, inline
from harness.pages.markdown import commands, split_commands
from harness.pages.steps import HOSTS, make_run, start_on_hosts
from harness.waiting import TIMEOUT_SECONDS, wait_until

pytestmark = pytest.mark.slow

CLUSTER = "docs/embed/key-value.md"
APPLICATION = "docs/start/fastapi.md"
FLASK = "docs/start/django.md"


@pytest.mark.wide
def test_a_cluster_in_five_minutes():
    codes = blocks(CLUSTER, "console")
    first_on_hosts = codes.index(block(CLUSTER, "rafthttp secret"))
    start, *steps = codes[:first_on_hosts]
    not_run = {
        command: "test_server_pages.py or test_deploy.py runs it"
        for command, _ in split_commands("".join(codes[first_on_hosts:]))
    } | {"make run PORT=9101": "the port may be taken; the test passes a free one as PORT"}
    with follow(CLUSTER, not_run=not_run) as reader:
        reader.directory = ROOT
        make_run(reader, start)
        for step in steps:
            reader.run(step)


def run_on_three_hosts(reader, program, start):
    secret, _, check, wipe, read = blocks(APPLICATION, "console")[8:]
    reader.run(secret)
    files = {"seats.py": program, "secret.txt": reader.enter("cat secret.txt")}
    *_, third = start_on_hosts(reader, start, files)
    reader.ready(*(f"{host}:8000" for host in HOSTS))
    reader.run(check)
    reader.interrupt(third)
    reader.run(wipe)
    reader.run(start.replace(HOSTS[0], HOSTS[2], 1))
    reader.run(read)


@pytest.mark.wide
@pytest.mark.timeout(600)  # it installs packages
def test_fastapi_from_a_new_environment_to_three_hosts():
    state, test, program = blocks(APPLICATION, "python")
    install, alone, sell, *starts, book, go_on = blocks(APPLICATION, "console")[:8]
    with follow(APPLICATION) as reader:
        reader.clone("~/raft-http")
        reader.run(install)
        reader.enter(inline(APPLICATION, "pip install pytest"))
        reader.save("booking/test_state.py", state + test)
        assert "1 passed" in reader.enter(inline(APPLICATION, "pytest"))

        reader.save("booking/seats.py", program)
        reader.run(alone)
        reader.run(sell)
        reader.run(
            block("docs/operate/monitor.md", "runs alone"),
            numbers_vary=True,
        )
        reader.interrupt(reader.servers[0])

        for start in starts:
            reader.run(start)
            reader.open_terminal()
        reader.ready("127.0.0.1:8001", "127.0.0.1:8002", "127.0.0.1:8003")
        reader.run(book)
        assert "leader" in reader.enter(inline(APPLICATION, "rafthttp status"))
        reader.servers[1].stop(signal.SIGKILL)
        reader.run(go_on)
        reader.run(starts[0])
        reader.open_terminal()
        assert '"C3":"bob"' in reader.enter("curl http://127.0.0.1:8001/seats")
        reader.interrupt(*reader.servers)

        reader.enter(inline(APPLICATION, "rafthttp dev"))
        reader.run(sell)
        reader.interrupt(reader.servers[-1])
        run_on_three_hosts(reader, program, block(APPLICATION, "rafthttp member"))


@pytest.mark.wide
@pytest.mark.timeout(600)  # it installs packages
def test_flask_from_an_empty_directory_to_three_hosts():
    install, start, sell, go_on = blocks(FLASK, "console")[-4:]
    program = block(FLASK, "Flask(__name__)")
    steps = install + start + sell + go_on + block(APPLICATION, "rafthttp member")
    of_flask = {command for command, _ in split_commands(steps)}
    of_django = set(commands(FLASK)) - of_flask - {inline(FLASK, "gunicorn ")}
    with follow(FLASK, not_run=dict.fromkeys(of_django, "test_django_tutorial.py")) as reader:
        reader.clone("~/raft-http")
        reader.run(install)
        reader.save("tickets/seats.py", program)
        reader.run(start)
        (dev,) = reader.servers
        reader.run(sell)

        reader.press("1")
        wait_until(lambda: not reader.answers("127.0.0.1:8000", "/raft/healthz"), "n1 is dead")
        reader.run(go_on)
        reader.press("1")
        reader.ready("127.0.0.1:8000")
        assert '"B7":"bob"' in reader.enter("curl http://127.0.0.1:8000/seats")

        secret = Path(re.findall(r"--secret-file (\S+)", dev.output())[0])
        assert secret.exists()
        reader.press("q")
        assert dev.wait(TIMEOUT_SECONDS) == 0
        assert not secret.parent.exists()

        server = inline(FLASK, "gunicorn ")
        member = block(APPLICATION, "rafthttp member").partition(" -- ")[0]
        reader.replace["null"] = '{"owner":"ada"}'  # what this application answers to a booking
        run_on_three_hosts(reader, program, f"{member} -- {server}\n")
        reader.typed.add(server)


@pytest.mark.wide
def test_the_commands_that_start_the_test_suite_exist() -> None:
    """Only as dry runs, because the suite cannot run itself."""
    dry = {"$ make": "$ make --dry-run", ".venv/bin/python -m pytest": "pytest --collect-only"}
    with Terminal(ROOT, dry) as terminal:
        terminal.environment.update(MAKEFLAGS="", PART="")  # of the `make wide` that runs this test
        terminal.run(block("CONTRIBUTING.md", "make verify"))
        terminal.run(block("docs/reliability.md", "make soak"))
