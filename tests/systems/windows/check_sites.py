"""On Windows, the tutorials' sites run under their development servers, and in their tests."""

import json
import shutil
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from harness.systems.windows import ROOT, block, free_address, request, wait_until

DJANGO = "docs/start/django.md"
FLASK = "docs/start/django.md"
FASTAPI = "docs/start/fastapi.md"

IN_MEMORY = """
import pytest
from seats import app

pytest_plugins = ["rafthttp.testing.fixtures"]

@pytest.mark.parametrize("user", ["ada", "bob"])  # the second test finds the seat free again
def test_booking(raft_in_memory, user):
    with {test_client} as browser:
        assert browser.post(f"/seats/A1?user={{user}}").status_code == 200
        assert user in browser.get("/seats").text
        assert browser.get("/raft/healthz").status_code == 200
"""
STARLETTE_CLIENT = "__import__('starlette.testclient').testclient.TestClient(app)"

# uvicorn reloads by sending Ctrl-C, which Wine does not deliver. This one kills its server instead.
UVICORN_WITHOUT_CTRL_C = """
import os, signal, uvicorn
kill = os.kill
os.kill = lambda pid, _: kill(pid, signal.SIGTERM)
uvicorn.main()
"""

WITHOUT_COPY = """
from fastapi import FastAPI
from rafthttp import AsyncClient, Node, StateMachine, command, query

class Seats(StateMachine):
    taken: dict[str, str]

    @command
    def book(self, seat: str, user: str) -> None:
        self.taken.setdefault(seat, user)

    @query
    def owners(self) -> dict[str, str]:
        return self.taken

node = Node(Seats)
client = AsyncClient(node)
app = node.mount(FastAPI(), copy=False)

@app.post("/seats/{seat}")
async def book(seat: str, user: str):
    await client.call(Seats.book, seat, user)

@app.get("/seats")
async def seats():
    return await client.call(Seats.owners)
"""


def fastapi_site(arguments="Seats"):
    return block(FASTAPI, "node.mount(FastAPI())").replace("Node(Seats)", f"Node({arguments})")


ASGI_SITES = {
    "tutorial": fastapi_site(),
    "workers": fastapi_site("Seats, workers=True"),
    "without copy": WITHOUT_COPY,
}


def answer(method, url, form=None):
    """Return the JSON of the first answer, which must be a success."""
    status, body = wait_until(lambda: request(method, url, form), "the server listens")
    assert status == 200, body
    return json.loads(body)


def edit_until_served(path, old, new, url):
    """Save a file until a URL shows the new text. A reloader misses edits before its first look."""
    text = path.read_text("utf-8").replace(old, new)

    def is_served():
        if (response := request("GET", url)) is not None and new in response[1]:
            return True
        if response is not None and old in response[1]:
            path.write_text(text, "utf-8")
        return False

    wait_until(is_served, "the server has reloaded the code")


def test_the_tutorial_for_django_under_runserver_with_a_reload(laptop):
    laptop.run("-m", "django", "startproject", "theatre", ".")
    laptop.write("theatre/raft.py", block(DJANGO, "class Seats"))
    with (laptop.folder / "theatre/wsgi.py").open("a") as file:
        file.write(block(DJANGO, "node.wsgi(application)"))
    edition = "urlpatterns.append(path('edition', lambda request: JsonResponse({'is': 'first'})))"
    laptop.write("theatre/urls.py", block(DJANGO, "urlpatterns") + edition)
    address = free_address()
    server = laptop.start("manage.py", "runserver", address, RAFTHTTP_DATA_DIR="data")

    url = f"http://{address}/seats/A1"
    assert answer("POST", url, b"user=ada") == {"owner": "ada", "sold": 1}
    assert answer("POST", url, b"user=bob") == {"owner": "ada", "sold": 1}
    urls = laptop.folder / "theatre/urls.py"
    edit_until_served(urls, "first", "second", f"http://{address}/edition")
    assert answer("POST", url, b"user=bob") == {"owner": "ada", "sold": 1}
    assert "Traceback" not in server.output


def test_manage_py_says_how_to_reach_the_member_and_a_job_in_it_runs(laptop):
    shutil.copytree(ROOT / "examples/django_project", laptop.folder, dirs_exist_ok=True)
    with (laptop.folder / "theatre/settings.py").open("a") as file:
        file.write("SALES_EVERY_SECONDS = 1\n")
    laptop.run("manage.py", "migrate")
    address = free_address()
    server = laptop.start("manage.py", "runserver", "--noreload", address)
    assert answer("POST", f"http://{address}/seats/A1?user=ada") == {"A1": "ada"}

    refusal = laptop.run("manage.py", "release", "A1", exit_code=1)
    assert "set RAFTHTTP_ADDRESS to its address" in refusal
    done = laptop.run("manage.py", "release", "A1", RAFTHTTP_ADDRESS=address)
    assert "ada no longer has A1" in done

    with closing(sqlite3.connect(laptop.folder / "db.sqlite3", timeout=60)) as database:
        wait_until(lambda: database.execute("SELECT * FROM seats_sales").fetchall(), "the job runs")
    assert "Traceback" not in server.output


def test_the_tutorial_for_flask_under_flask_run_with_a_reload(laptop):
    edition = "app.get('/edition')(lambda: 'first')"
    laptop.write("seats.py", block(FLASK, "Flask(__name__)") + edition)
    address = free_address()
    command = ("-m", "flask", "--app", "seats", "run", "--debug", "--port", address.split(":")[1])
    server = laptop.start(*command, RAFTHTTP_DATA_DIR="data")

    # A browser sends several requests at once, and only one of them starts the member.
    urls = [f"http://{address}/seats/A{number}?user=ada" for number in range(8)]
    with ThreadPoolExecutor(len(urls)) as threads:
        assert list(threads.map(answer, ["POST"] * 8, urls)) == [{"owner": "ada"}] * 8
    edit_until_served(laptop.folder / "seats.py", "first", "second", f"http://{address}/edition")
    assert answer("POST", f"http://{address}/seats/A1?user=bob") == {"owner": "ada"}

    assert request("GET", f"http://{address}/raft/healthz") == (200, "ok\n")
    assert "leader" in laptop.run("-m", "rafthttp", "status", "--url", f"http://{address}")
    # Werkzeug's own thread may fail when a reload closes its socket. Nothing else may.
    assert server.output.count("Traceback") == server.output.count("(serve_forever):")


def test_a_second_server_names_the_one_that_has_the_directory_and_later_takes_over(laptop):
    laptop.write("seats.py", block(FLASK, "Flask(__name__)"))
    first, second = free_address(), free_address()
    command = ("-m", "flask", "--app", "seats", "run", "--port")
    first_server = laptop.start(*command, first.split(":")[1], RAFTHTTP_DATA_DIR="data")
    second_server = laptop.start(*command, second.split(":")[1], RAFTHTTP_DATA_DIR="data")
    assert answer("POST", f"http://{first}/seats/A1?user=ada") == {"owner": "ada"}

    status, _ = wait_until(lambda: request("GET", f"http://{second}/seats"))
    assert status == 503
    second_server.wait_for("is in use by process")
    first_server.kill()
    wait_until(lambda: request("GET", f"http://{second}/seats") == (200, '{"A1":"ada"}\n'))


@pytest.mark.parametrize("site", ["workers", "without copy"])
def test_a_site_that_is_written_for_workers_runs_in_one_process(laptop, site):
    laptop.write("seats.py", ASGI_SITES[site])
    address = free_address()
    command = ("-m", "uvicorn", "seats:app", "--port", address.split(":")[1])
    laptop.start(*command, RAFTHTTP_DATA_DIR="data")
    answer("POST", f"http://{address}/seats/A1?user=ada")
    assert answer("GET", f"http://{address}/seats") == {"A1": "ada"}
    assert "leader" in laptop.run("-m", "rafthttp", "status", "--url", f"http://{address}")


def test_the_tutorial_for_fastapi_under_uvicorn_with_a_reload(laptop):
    laptop.write("seats.py", fastapi_site() + "app.get('/edition')(lambda: 'first')")
    address = free_address()
    options = ("seats:app", "--reload", "--port", address.split(":")[1])
    laptop.start("-c", UVICORN_WITHOUT_CTRL_C, *options, RAFTHTTP_DATA_DIR="data")
    answer("POST", f"http://{address}/seats/A1?user=ada")
    edit_until_served(laptop.folder / "seats.py", "first", "second", f"http://{address}/edition")
    assert answer("GET", f"http://{address}/seats") == {"A1": "ada"}


def test_the_three_processes_of_the_tutorial_for_fastapi_survive_a_kill(laptop):
    laptop.write("seats.py", fastapi_site())
    addresses = [free_address() for _ in range(3)]

    def start(address):
        port = address.split(":")[1]
        return laptop.start(
            *("-m", "uvicorn", "seats:app", "--port", port),
            RAFTHTTP_MEMBERS=",".join(addresses),
            RAFTHTTP_ADDRESS=address,
            RAFTHTTP_DATA_DIR=f"~/raft-data/{port}",
        )

    def wait_ready(address):
        wait_until(lambda: request("GET", f"http://{address}/raft/readyz") == (200, "ok\n"))

    first, second, third = addresses
    first_server, *_ = map(start, addresses)
    for address in addresses:
        wait_ready(address)
    answer("POST", f"http://{first}/seats/B7?user=ada")
    first_server.kill()
    answer("POST", f"http://{second}/seats/C3?user=bob")
    assert answer("GET", f"http://{third}/seats") == {"B7": "ada", "C3": "bob"}
    start(first)
    wait_ready(first)
    assert answer("GET", f"http://{first}/seats") == {"B7": "ada", "C3": "bob"}


@pytest.mark.parametrize("site", [*ASGI_SITES, "flask"])
def test_raft_in_memory_gives_each_test_an_empty_state(laptop, site):
    is_flask = site == "flask"
    laptop.write("seats.py", block(FLASK, "Flask(__name__)") if is_flask else ASGI_SITES[site])
    test_client = "app.test_client()" if is_flask else STARLETTE_CLIENT
    laptop.write("test_seats.py", IN_MEMORY.format(test_client=test_client))
    assert "2 passed" in laptop.run("-m", "pytest", RAFTHTTP_DATA_DIR="data")
    assert not (laptop.folder / "data").exists()


def test_the_tests_of_the_django_example_pass(laptop):
    shutil.copytree(ROOT / "examples/django_project", laptop.folder, dirs_exist_ok=True)
    assert "\nOK" in laptop.run("manage.py", "test")
