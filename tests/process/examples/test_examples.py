"""The examples, run as their first lines say."""

import sys
from collections.abc import Callable, Iterator
from functools import partial
from pathlib import Path

import httpx
import pytest

from harness.processes import preloads
from harness.processes.program import Program
from harness.servers.ports import free_ports
from harness.waiting import wait_until

EXAMPLES = Path(__file__).parents[3] / "examples"


class Replica:
    def __init__(
        self, example: str, name: str, address: str, directory: Path, *members: str
    ) -> None:
        self.name = name
        self.address = address
        self.log = directory / f"{name}.log"
        self.process = Program(
            [sys.executable, EXAMPLES / example, name, address, directory / name, *members],
            log=self.log,
            preloaded=preloads.UVICORN,
        )

    def output(self) -> str:
        return self.log.read_text()


@pytest.fixture
def start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Iterator[Callable[[str], list[Replica]]]:
    """Starts three replicas of an example; none outlives the test."""
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))  # for the members' secret
    replicas: list[Replica] = []

    def start_three(example: str) -> list[Replica]:
        addresses = [f"127.0.0.1:{port}" for port in free_ports(3)]
        for number, address in enumerate(addresses, 1):
            replicas.append(Replica(example, f"n{number}", address, tmp_path, *addresses))
        return replicas

    yield start_three
    for replica in replicas:
        replica.process.close()


@pytest.mark.gate
def test_the_counter_example_has_under_40_lines() -> None:
    """Blank ones and its docstring not counted."""
    code = (EXAMPLES / "fastapi_counter.py").read_text("utf-8").rpartition('"""\n')[2]
    assert sum(1 for line in code.splitlines() if line.strip()) < 40


def test_the_counter_counts_on_every_replica_and_survives_a_kill(
    start: Callable[[str], list[Replica]],
) -> None:
    replicas = start("fastapi_counter.py")
    with httpx.Client(timeout=15, trust_env=False) as client:

        def value(replica: Replica) -> int | None:
            try:
                answer = client.get(f"http://{replica.address}/value")
            except httpx.TransportError:
                return None
            return int(answer.text) if answer.status_code == 200 else None

        def counted(replica: Replica, wanted: int) -> bool | None:
            return value(replica) == wanted or None

        for replica in replicas:
            wait_until(partial(counted, replica, 0), f"{replica.name} to serve")
        total = 0
        for number, replica in enumerate(replicas, 1):
            total += number
            answer = client.post(f"http://{replica.address}/add/{number}")
            assert answer.json() == total
        assert [value(replica) for replica in replicas] == [6, 6, 6]
        # All three are voters once they serve reads.
        replicas[0].process.close()
        for replica in replicas[1:]:
            wait_until(partial(counted, replica, 6), f"{replica.name} to go on")
        assert client.post(f"http://{replicas[2].address}/add/4").json() == 10


def test_a_repeated_payment_is_made_once(
    start: Callable[[str], list[Replica]],
) -> None:
    replicas = start("fastapi_payments.py")
    with httpx.Client(timeout=15, trust_env=False) as client:

        def pay(replica: Replica, key: str, cents: int) -> httpx.Response:
            payment = {"to": "shop", "cents": cents}
            headers = {"Idempotency-Key": key}
            return client.post(f"http://{replica.address}/pay", json=payment, headers=headers)

        def balance(replica: Replica) -> str | None:
            try:
                answer = client.get(f"http://{replica.address}/balance/shop")
            except httpx.TransportError:
                return None
            return answer.text if answer.status_code == 200 else None

        for replica in replicas:
            wait_until(partial(balance, replica), f"{replica.name} to serve")
        assert [pay(replica, "first", 100).text for replica in replicas] == ["100"] * 3
        assert pay(replicas[2], "second", 50).text == "150"
        assert [pay(replica, "first", 100).text for replica in replicas] == ["100"] * 3
        assert pay(replicas[1], "first", 999).status_code == 422
        replicas[0].process.close()
        for replica in replicas[1:]:
            wait_until(lambda r=replica: pay(r, "first", 100).text == "100", f"{replica.name}")  # type: ignore[misc] # mypy infers no lambda with defaults
            assert balance(replica) == "150"


def test_one_replica_works_and_another_takes_over(
    start: Callable[[str], list[Replica]],
) -> None:
    replicas = start("plain.py")

    def working(among: list[Replica]) -> list[Replica]:
        return [replica for replica in among if f"{replica.name} works" in replica.output()]

    wait_until(partial(working, replicas), "a replica to work")
    (first,) = working(replicas)
    others = [replica for replica in replicas if replica is not first]
    first.process.close()
    wait_until(partial(working, others), "another to work")
    assert len(working(others)) == 1
    assert all("Traceback" not in replica.output() for replica in replicas)


def test_one_owner_holds_a_lock_also_after_a_kill(start: Callable[[str], list[Replica]]) -> None:
    replicas = start("aiohttp_lock.py")
    with httpx.Client(timeout=15, trust_env=False) as client:

        def ask(replica: Replica, method: str, owner: str, seconds: float = 60) -> httpx.Response:
            query = {"owner": owner, "seconds": str(seconds)}
            return client.request(method, f"http://{replica.address}/locks/backup", params=query)

        def serves(replica: Replica) -> bool | None:
            try:
                return ask(replica, "POST", "first").status_code == 200 or None
            except httpx.TransportError:
                return None

        for replica in replicas:
            wait_until(partial(serves, replica), f"{replica.name} to serve")
        token = ask(replicas[2], "POST", "first").json()["token"]
        refused = ask(replicas[1], "POST", "second")
        assert (refused.status_code, refused.json()["holder"]) == (409, "first")
        replicas[0].process.close()

        def released() -> bool | None:
            return ask(replicas[1], "DELETE", "first").status_code in (200, 409) or None

        wait_until(released, "the lock to be released by the survivors")
        taken = ask(replicas[2], "POST", "second", seconds=0.2)
        assert taken.json()["token"] > token, "a later holder has a higher token"
        # It expires by itself, on the clock of the log.

        def take() -> httpx.Response | None:
            answered = ask(replicas[1], "POST", "third")
            return answered if answered.status_code == 200 else None

        third = wait_until(take, "the lock to expire")
        assert third.json()["token"] > taken.json()["token"]
