"""The fleet of the manual, as real processes: tokens, voters, a removal, a lost disk, a backup."""

import json
import shutil
import ssl
import stat
from concurrent.futures import ThreadPoolExecutor

import httpx
import pytest

from harness.pages import ROOT, Reader, block, follow, inline
from harness.waiting import TIMEOUT_SECONDS, wait_until
from rafthttp.raft import read_backup

pytestmark = pytest.mark.wide

PAGE = "docs/processes/fleet.md"
EXAMPLE = ROOT / "examples" / "fleet.py"
SITE = """
import asyncio
from flask import Flask
from rafthttp import MembershipError, Node

node = Node(id="n1", data_dir="data")
app = Flask(__name__)
app.wsgi_app = node.wsgi(app.wsgi_app)

@app.delete("/members/<name>")
def remove(name):
    try:
        asyncio.run(node.remove(name))
    except MembershipError as error:
        return str(error), 409
"""


def found(reader):
    reader.save("raft-http/examples/fleet.py", EXAMPLE.read_text("utf-8"))
    reader.run(block(PAGE, "8001 found"))


def ask(reader, daemon, method, path):
    command = f"curl -s --unix-socket {daemon}/control -X {method} http://fleet{path}"
    return reader.enter(command)


def wait_for_roles(reader, daemon, names, voter_count):
    def has_roles():
        roles = json.loads(ask(reader, daemon, "GET", "/members"))
        expected = ["nonvoter"] * (len(names) - voter_count) + ["voter"] * voter_count
        return roles.keys() == names and sorted(roles.values()) == expected

    wait_until(has_roles, f"{daemon} knows {names} with {voter_count} voters")


def test_a_fleet_grows_replaces_a_voter_and_takes_its_founder_back_after_a_lost_disk():
    with follow(PAGE) as reader:
        found(reader)
        reader.run(block(PAGE, "token2"))
        n1, n2, *_ = reader.servers
        wait_for_roles(reader, "n2", {"n1", "n2", "n3", "n4"}, 3)
        wait_for_roles(reader, "n4", {"n1", "n2", "n3", "n4"}, 3)
        reader.run(block(PAGE, "green"))

        assert "'m2' is no member" in ask(reader, "n4", "DELETE", "/members/m2")
        reader.run(block(PAGE, "DELETE"))
        assert n2.shut_down() == 0
        wait_for_roles(reader, "n4", {"n1", "n3", "n4"}, 3)
        with (reader.home / "n4/backup.tar.gz").open("rb") as file:
            pieces = []
            read_backup(file, lambda _, piece: pieces.append(piece))
        assert b"green" in b"".join(pieces)

        assert n1.shut_down() == 0
        reader.enter(inline(PAGE, "python fleet.py n1 127.0.0.1:8001"))
        wait_until(lambda: "green" in ask(reader, "n1", "GET", "/settings"), "n1 serves again")

        reader.servers[-1].close()
        shutil.rmtree(reader.home / "n1/data")
        refused = reader.start("python fleet.py n1 127.0.0.1:8001")
        assert refused.wait(TIMEOUT_SECONDS) == 1
        assert "would found a second fleet" in refused.output()
        shutil.rmtree(reader.home / "n1")
        refused = reader.start("python fleet.py n1 127.0.0.1:8001")
        assert refused.wait(TIMEOUT_SECONDS) == 2
        assert "give `found` or `join`" in refused.output()

        def make_token():
            answer = ask(reader, "n3", "POST", "/tokens")
            return answer.count("/") == 2 and answer.startswith("127.0.0.1:") and answer

        (reader.home / "token1").write_text(wait_until(make_token, "a token"))
        reader.enter("python fleet.py n1 127.0.0.1:8001 join < token1")
        wait_until(lambda: "green" in ask(reader, "n1", "GET", "/settings"), "n1 has the state")
        wait_for_roles(reader, "n1", {"n1", "n3", "n4"}, 3)


def test_a_token_works_once_and_only_with_its_fleet_and_is_kept_nowhere():
    with Reader() as reader:
        found(reader)
        token = ask(reader, "n1", "POST", "/tokens").strip()
        address, fingerprint, password = token.split("/")

        def fail_to_join(token):
            (reader.home / "token").write_text(token)
            joiner = reader.start("python fleet.py n2 127.0.0.1:8002 join < token")
            assert joiner.wait(TIMEOUT_SECONDS) == 1
            return joiner.output()

        assert "Fingerprint" in fail_to_join(token.replace(fingerprint, "0" * 64))
        context = ssl.create_default_context(cafile=reader.home / "n1/cert.pem")
        context.check_hostname = False
        with httpx.Client(verify=context, timeout=TIMEOUT_SECONDS, trust_env=False) as http:

            def enrol(password):
                return http.post(f"https://{address}/enrol", content=password).status_code

            assert {enrol(wrong) for wrong in ("", password[:-1], b"\xff")} == {403}
            assert http.post(f"https://{address}/tokens").status_code == 404
            with ThreadPoolExecutor(8) as threads:
                assert sorted(threads.map(enrol, [password] * 8)) == [200] + [403] * 7
        assert "The token is wrong, used or expired" in fail_to_join(token)

        home = reader.home / "n1"
        assert stat.S_IMODE(home.stat().st_mode) == 0o700
        stored = [path.read_bytes() for path in home.rglob("*") if path.is_file()]
        assert not any(password.encode() in content for content in stored)
        assert not any(password in server.output() for server in reader.servers)


def test_the_workers_of_flask_write_backups_and_refuse_a_mistyped_id():
    with Reader() as reader, httpx.Client(timeout=TIMEOUT_SECONDS, trust_env=False) as http:
        reader.run("$ pip install flask gunicorn")
        reader.save("shop.py", SITE + block(PAGE, "def back_up"))
        reader.run("$ gunicorn -w 4 -b 127.0.0.1:8001 shop:app")
        url = reader.local("http://127.0.0.1:8001")
        index = http.post(f"{url}/backup").raise_for_status().json()["index"]
        with (reader.home / "backup.tar.gz").open("rb") as file:
            assert read_backup(file).index == index
        assert "'m1' is no member" in http.delete(f"{url}/members/m1").text
        assert http.delete(f"{url}/members/n1").status_code == 409  # it is the last voter
