"""Today's service answers as the first release's did, and today's client has that one's methods."""

import hashlib
from pathlib import Path

import httpx
import pytest

from harness.releases.first_service import first_service
from harness.releases.library import FIRST, ROOT, Library, build
from harness.servers.processes import serve_cluster
from harness.waiting import TIMEOUT_SECONDS
from rafthttp.kv.client import KVClient, ServiceError
from rafthttp.kv.model import KeyInfo

TODAY = Library("today", ROOT / "src")

OUTPUT = f"""\
b'a/1' None
b'a/1' (b'a/1', '{hashlib.sha256(b"a/1").hexdigest()}')
None
[('a/../é', 7), ('a/1', 3)]
[(True, 'a/../é', 7), (True, 'a/1', 3)]
the key is empty
400 definite
2
['address', 'id'] True
True
"""

KEY = {"Idempotency-Key": '"k"'}
REQUESTS = [
    ("PUT", "/kv/a/b", {}, b"1"),
    ("PUT", "/kv/%2E%2E/%0A", KEY, b""),
    ("PUT", "/kv/%2E%2E/%0A", KEY, b""),
    ("PUT", "/kv/other", KEY, b""),
    ("PUT", "/kv/a", {"Idempotency-Key": f'"{"0" * 32}";seq=1;low=1'}, b""),
    ("PUT", "/kv/a", {"Idempotency-Key": '"'}, b""),
    ("PUT", "/kv/a", {"Origin": "http://other.example"}, b""),
    ("PUT", "/kv/", {}, b""),
    ("PUT", "/kv/%FF", {}, b""),
    ("POST", "/kv/a", {}, b""),
    ("DELETE", "/kv/missing", {}, b""),
    ("HEAD", "/kv/a/b", {}, b""),
    *(
        ("GET", path, {}, b"")
        for path in (
            *("/kv/a/b", "/kv/missing", "/kv/a/b?consistency=stale", "/kv/a?consistency=other"),
            *("/kv", "/kv?prefix=a", "/kv?limit=1", "/kv?after=a&consistency=stale", "/kv?limit=0"),
            *("/status", "/healthz", "/leave"),
        )
    ),
    *(("POST", path, {}, b"") for path in ("/sessions", "/leave", "/transfer?to=nobody")),
]


def fields(value, path=""):
    """The paths of all fields in JSON."""
    if isinstance(value, list):
        return {found for item in value for found in fields(item, path)}
    if isinstance(value, dict):
        return {found for name, item in value.items() for found in fields(item, f"{path}/{name}")}
    return {path}


@pytest.mark.slow
def test_with_the_first_flags_every_answer_has_all_that_it_had(tmp_path):
    with (
        first_service(tmp_path / "old") as (old,),
        first_service(tmp_path / "new", library=TODAY) as (new,),
        httpx.Client(trust_env=False, timeout=TIMEOUT_SECONDS) as http,
    ):
        for method, path, headers, body in REQUESTS:
            before, now = (
                http.request(method, one.url + path, headers=headers, content=body)
                for one in (old, new)
            )
            assert now.status_code == before.status_code, path
            for name in before.headers.keys() - {"date", "content-length"}:
                assert now.headers[name] == before.headers[name], path
            if path in ("/status", "/sessions") or b'"outcome"' in before.content:
                assert fields(now.json()) >= fields(before.json()), path
                assert now.json().get("keys") == before.json().get("keys")
                assert now.json().get("outcome") == before.json().get("outcome")
            else:
                assert now.content == before.content, path


def run_program(library, home, *arguments):
    environment = library.environment(home, Path(__file__).parent)
    return library.run(environment, "first_kv_program", *arguments)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("client", "service"),
    [("first", "today"), pytest.param("first", "first", marks=pytest.mark.soak)],
)
def test_a_program_with_the_first_client_works_with_the_first_flags(tmp_path, client, service):
    libraries = {"first": build(FIRST), "today": TODAY}
    with first_service(tmp_path, size=2, library=libraries[service]) as members:
        assert run_program(libraries[client], tmp_path, members[0].url) == OUTPUT


@pytest.mark.wide
def test_with_todays_flags_only_the_members_secret_changes_the_cluster(tmp_path):
    with serve_cluster(tmp_path, 2) as cluster:
        leader = cluster.start_all()
        for command in ("leave", "transfer"):
            for headers in ({}, {"Authorization": "Bearer " + "a" * 64}):
                refused = cluster.http.post(f"{leader.url}/{command}", headers=headers)
                assert refused.status_code == 403
                assert f"run `rafthttp {command}`" in refused.json()["error"]
        assert cluster.http.get(f"{leader.url}/healthz").text.strip() == "ok"
        secret = cluster.secret_file.read_text().strip()
        assert run_program(TODAY, tmp_path, leader.url, secret) == OUTPUT


async def test_each_old_part_of_the_client_says_what_to_write():
    async with KVClient(["127.0.0.1:1"]) as client:
        await client._http.aclose()
        client._http = httpx.AsyncClient(transport=httpx.MockTransport(refuse))
        calls = {
            'consistency="stale"': lambda: client.get("a", stale=True),
            "etag": lambda: client.get_with_digest("a"),
            "rafthttp leave": client.leave,
            "rafthttp transfer": client.transfer,
        }
        for advice, call in calls.items():
            with pytest.warns(DeprecationWarning, match=advice), pytest.raises(ServiceError):
                await call()
    with pytest.warns(DeprecationWarning, match="catch ValueError"):
        from rafthttp.kv.commands import CommandError
    assert issubclass(CommandError, ValueError)
    with pytest.warns(DeprecationWarning, match="info.size"):
        assert tuple(KeyInfo("a", 1)) == ("a", 1)


def refuse(request):
    return httpx.Response(400, json={"error": "no", "outcome": "definite"})
