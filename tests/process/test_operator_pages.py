"""One cluster goes through the pages for operators: a crash, a new server, a backup, a restore."""

import re
import signal
from pathlib import Path

from harness.pages import Terminal, block
from harness.waiting import wait_until

QUESTIONS = "docs/how-to/operating/ten-questions.md"
SERVERS = "docs/how-to/operating/change-servers.md"
BACKUP = "docs/how-to/operating/back-up.md"
PUT = "$ rafthttp kv put greeting hello --token-file tokens"


def test_an_operator_follows_the_pages(tmp_path: Path) -> None:
    (tmp_path / "tokens").touch(0o600)
    (tmp_path / "tokens").write_text(f"shop:{'a' * 32}\nbilling:{'b' * 32}\n")
    with Terminal(tmp_path) as terminal:
        terminal.run("$ rafthttp secret secret")
        terminal.run(block(QUESTIONS, "export"))
        watch = terminal.start("rafthttp status --watch")
        watch.wait_for("connection refused")
        *_, third = (
            terminal.start(
                f"rafthttp serve --id n{n} --listen 10.0.0.{n}:8101 --data-dir n{n}"
                " --token-file tokens --members 10.0.0.1:8101,10.0.0.2:8101,10.0.0.3:8101"
            )
            for n in (1, 2, 3)
        )
        watch.wait_for("All servers are healthy")
        if "n3 leads" in watch.output():
            terminal.run("$ rafthttp transfer --to n1")
        terminal.run("$ rafthttp transfer --to n3")
        terminal.healthy(3, "secret")
        wait_until(lambda: re.search(r" n3 .*Z  its leader", watch.output()), "n1 knows why")
        third.stop(signal.SIGKILL)
        watch.wait_for("n3 is not healthy")
        watch.stop(signal.SIGINT)
        assert watch.process.returncode == 130
        terminal.run(PUT)

        # Either server may lead now, and the write may be too old for a flush time.
        shown = re.sub(r"(leader|follower)( +0 +)\S+ ms", r"…\2…", block(QUESTIONS, "may stop"))
        terminal.run(shown, exit_code=3)
        terminal.run(block(QUESTIONS, "--history"), exit_code=3)
        terminal.run(block(QUESTIONS, "rafthttp snapshot"))
        terminal.run(block(QUESTIONS, "rafthttp backup"))
        terminal.run(block(QUESTIONS, "awk"))
        terminal.run("$ rafthttp remove n2\n… First start or remove n3\n", exit_code=3)

        terminal.run(block(SERVERS, "rafthttp remove"))
        terminal.run(block(SERVERS, "serve --id"), started=lambda: terminal.healthy(3, "secret"))
        terminal.run(block(SERVERS, "rafthttp leave"))

        terminal.run(block(BACKUP, "rafthttp backup"))
        terminal.run(block(BACKUP, "rafthttp inspect"))
        for server in terminal.servers:
            server.stop(signal.SIGKILL)
        terminal.run(
            block(BACKUP, "trial"),
            started=lambda: terminal.ready("127.0.0.1:8109", path="/healthz"),
        )
        (tmp_path / "n1").rename(tmp_path / "n1.old")
        terminal.run(block(BACKUP, "--members"))
