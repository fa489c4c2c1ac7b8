"""One or three hosts on loopback, each with a real web server, its workers and its member process.

    with Hosts(tmp_path, gunicorn("-k", "gthread")) as hosts:  # three; started and ready
        leader, term = hosts.leader(), hosts.term()
        leader.write("a")                     # a command; returns its position in the ledger
        assert hosts[1].read() == ["a"]       # a linearizable read
        leader.call("put", "key", "value")    # any command or query of `Ledger`
        status, text = leader.request("GET", "/raft/readyz")
        kill(*leader.workers())               # also `leader.master` and `leader.member()`
        leader.edit("shared.py", '"one"', '"two"')  # each host has its own copy of the code
        leader.send(signal.SIGHUP)
        leader.wait_for_output("Booting worker")
        leader.stop()                         # fails if a process is left
        leader.start(uvicorn())               # on the same data directory
        leader.wait_ready()

    Hosts(tmp_path, [uwsgi(), gunicorn(app=DJANGO), single()])
    Hosts(tmp_path, single(build(PREVIOUS)))  # a mixed cluster must begin like this
    Hosts(tmp_path, supervised(granian(), listens=True))  # under `rafthttp member --listen`
    Hosts(tmp_path, runserver(), size=1, has_settings=False)  # no RAFTHTTP_ variable
    with Hosts(tmp_path, flask_run(), size=1, starts=False) as (host,):  # edit first, then start

The end of the block stops each server as an operator does. It fails if a process is left, and kills
that process. After a failure it prints the output of all hosts.

`servers.py` has the servers. `applications` has the Flask, Django and FastAPI applications; its
`shared.py` lists their routes. This package needs the group `test`, so its tests belong in
`tests/process` or `tests/proxy`, which `make test` does not import.

    with Load(hosts.others(leader)) as load:  # of `load.py`: writes and reads all the time
        kill(leader.member())
        load.wait_for_more()
    assert load.failures() == []
    check(load.calls, hosts)  # of `history.py`: each write is there once, no read was stale
"""

from harness.hosts.cluster import Hosts
from harness.hosts.host import Host, Reply
from harness.hosts.processes import is_running, kill, paused
from harness.hosts.servers import (
    DJANGO,
    FASTAPI,
    FLASK,
    Server,
    flask_run,
    granian,
    gunicorn,
    runserver,
    single,
    supervised,
    uvicorn,
    uwsgi,
)

__all__ = [
    "DJANGO",
    "FASTAPI",
    "FLASK",
    "Host",
    "Hosts",
    "Reply",
    "Server",
    "flask_run",
    "granian",
    "gunicorn",
    "is_running",
    "kill",
    "paused",
    "runserver",
    "single",
    "supervised",
    "uvicorn",
    "uwsgi",
]
