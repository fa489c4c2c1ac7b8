"""The figure of a leader's capacity counts no refusal, and compares samples of the same round."""

import shutil
import socket
import sys
from contextlib import ExitStack

import pytest

from bench.figures.capacity import LOADS, Plan, Row, make_figure, measure_plan, parse_options
from bench.peers import capacity_http, capacity_members, capacity_redis, capacity_servers
from bench.peers.base import FailedSampleError, MissingPeerError
from bench.peers.capacity_driver import VALUE, Cost, measure_cost, run_dialogues
from bench.peers.seats import redis_program
from bench.peers.standalone_members import TODAY
from harness.releases.library import PREVIOUS_NUMBER
from rafthttp import RaftError
from rafthttp.http.streams.call_frames import NOT_DONE, frame

only_linux = pytest.mark.skipif(sys.platform != "linux", reason="the driver needs epoll")

COSTS = {
    PREVIOUS_NUMBER: [Cost(100, 150), Cost(100, 310), Cost(100, 3000)],
    "today": [Cost(200, 100), Cost(300, 200), Cost(400, 1000)],
    "Redis": [Cost(1000, 10), Cost(1000, 40), Cost(1000, 50)],
}


def test_a_ratio_compares_samples_of_the_same_round():
    figure = make_figure({Row("set", 1, 64): COSTS})
    assert figure.lines[1].measured == (
        "0.1 times for each core (0.05-0.2, n=3): 200 against 40 µs;"
        " 0.3 times the rate (0.2-0.4, n=3): 300 against 1,000 a second"
    )
    assert figure.table[1] == ["`set`, one member", "64", "300", "200", "1.6", "0.10"]


@pytest.mark.parametrize(("release_us", "is_met"), [(190, True), (180, False)])
def test_only_the_ratio_to_the_release_has_a_goal(release_us, is_met):
    costs = COSTS | {PREVIOUS_NUMBER: 3 * [Cost(100, release_us)]}
    assert [line.met for line in make_figure({Row("set", 1, 64): costs}).lines] == [is_met, None]


def test_options_change_only_their_part_of_the_plan():
    plan, _ = parse_options(["--quick", "--loads", "set", "get", "--seconds", "2"])
    assert plan == Plan(loads=["set", "get"], rounds=1, seconds=2)


def test_a_run_without_rounds_is_refused(capsys):
    with pytest.raises(SystemExit):
        parse_options(["--rounds", "0"])
    assert "must be above 0" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("make_caller", "answer", "error"),
    [
        *(
            (make, frame(NOT_DONE, b"busy"), RaftError)
            for make in capacity_members.CALLERS.values()
        ),
        *((make, b"-OOM\r\n", FailedSampleError) for make in capacity_redis.CALLERS.values()),
        (capacity_redis.CALLERS["get"], b"$-1\r\n", FailedSampleError),
        (capacity_http.ServePut, b"HTTP/1.1 503 Unavailable\r\n\r\n", FailedSampleError),
        (capacity_http.EtcdPut, b"HTTP/1.1 429 Too Many Requests\r\n\r\n", FailedSampleError),
    ],
)
def test_a_refusal_or_a_miss_is_no_operation(make_caller, answer, error):
    dialogue = make_caller().operate()
    next(dialogue)
    for position in range(len(answer) - 1):
        assert dialogue.send(answer[position : position + 1]) == b""
    with pytest.raises(error):
        dialogue.send(answer[-1:])


@pytest.mark.parametrize(
    ("make_caller", "answer"),
    [
        (capacity_redis.CALLERS["get"], b"$500\r\n%b\r\n" % VALUE),
        (capacity_http.EtcdPut, b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}"),
    ],
    ids=["Redis", "HTTP"],
)
def test_an_operation_ends_with_the_last_byte_of_its_answer(make_caller, answer):
    dialogue = make_caller().operate()
    next(dialogue)
    for position in range(len(answer) - 1):
        assert dialogue.send(answer[position : position + 1]) == b""
    with pytest.raises(StopIteration):
        dialogue.send(answer[-1:])


@only_linux
def test_a_closed_connection_fails_the_sample():
    connection, server_end = socket.socketpair()
    with connection, server_end:
        server_end.shutdown(socket.SHUT_WR)
        with pytest.raises(FailedSampleError, match="closed a connection"):
            run_dialogues({connection: capacity_http.ServePut().operate()})


@pytest.mark.wide
@only_linux
def test_a_read_that_misses_on_a_real_member_fails_the_sample(tmp_path):
    with ExitStack() as stack:
        server = capacity_servers.start_members(stack, tmp_path, TODAY, 1, None)
        with pytest.raises(FailedSampleError, match="answered None"):
            measure_cost(server, "get", 1, 0.01)


@pytest.mark.wide
@only_linux
def test_a_tiny_run_compares_every_load_with_the_release_and_its_peer(tmp_path):
    try:
        redis_program(needs_waitaof=False)
    except MissingPeerError as error:
        pytest.skip(str(error))
    plan = Plan(connections=[2], sizes=[1], rounds=1, seconds=0.02)
    figure = measure_plan(plan, tmp_path)
    has_etcd = shutil.which("etcd") is not None
    peers = [line.what.rpartition(" against ")[2] for line in figure.lines]
    assert peers.count(PREVIOUS_NUMBER) == len(LOADS)
    assert peers.count("Redis") == len(LOADS) - 1
    assert peers.count("etcd") == int(has_etcd)
    assert figure.missing == ([] if has_etcd else ["etcd is not installed"])
