"""An upgrade of raft-http meets a split and a change of type, with calls under way."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.releases.clusters import DIFFERS, TypedCluster
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.timeout(600)]

CONVERTERS = {"HAS_CONVERTERS = False": "HAS_CONVERTERS = True"}


def booked_by(client):
    return re.findall(r"^booked (\S+)$", client.output(), re.MULTILINE)


def wait_for_bookings(client):
    enough = len(booked_by(client)) + 3
    wait_until(lambda: not client.running or len(booked_by(client)) > enough, "more bookings")
    assert client.running, client.output()


def wait_for_refusal(client, error):
    wait_until(lambda: not client.running or f"refused with {error}" in client.output(), error)
    assert client.running, client.output()


def check_bookings(hotel, keys, clients):
    """Stops the clients. Each copy must have every acknowledged booking once, in euros."""
    (hotel.directory / "stop").touch()
    wait_until(lambda: not any(client.running for client in clients), "the clients end")
    for client in clients:
        assert "Traceback" not in client.output()
        keys = keys + booked_by(client)
    expected = {"keys": sorted(keys), "kinds": ["Lee, Ann: 12.5"], "paid": 12.5 * len(keys)}
    for member in hotel.members:
        assert hotel.ask(member, "summary") == expected
    assert hotel.log_lines(DIFFERS) == []


def test_one_paused_deployment_brings_the_library_and_converts_each_booking_once(
    release, today, tmp_path
):
    with TypedCluster(tmp_path, module="hotel_server") as hotel:
        first, _, last = hotel.members
        hotel.start(release)
        old_client = hotel.spawn(release, last, "hotel", "old")
        wait_for_bookings(old_client)
        hotel.command_line(release, last, "release", "pause", "--drain")
        wait_for_refusal(old_client, "PausedError")
        booked_in_cents = booked_by(old_client)

        hotel.edit(CONVERTERS)
        new_client = hotel.spawn(today, last, "hotel", "new")
        for member in hotel.members:
            hotel.start(today, member)
        assert "Active: release 2 (" in hotel.command_line(today, last, "release", "wait")
        wait_for_refusal(old_client, "VersionError")
        for leader in (first, last):
            hotel.lead(leader)
            wait_for_bookings(new_client)

        # Each client repeats one call with its name as the key.
        check_bookings(hotel, ["old", "new"], [old_client, new_client])
        assert booked_by(old_client) == booked_in_cents


def test_an_active_release_with_converters_takes_a_rolling_upgrade(release, today, tmp_path):
    keys = ["in cents", "old", "new"]
    with TypedCluster(tmp_path, module="hotel_server") as hotel, ThreadPoolExecutor(1) as pool:
        first, second, last = hotel.members

        def book_in_a_view():
            while not (tmp_path / "stop").exists():
                keys.append(f"view/{len(keys)}")
                assert hotel.ask(first, "book", key=keys[-1])

        hotel.start(release)
        assert hotel.ask(first, "book", key="in cents")
        hotel.command_line(release, last, "release", "pause", "--drain")
        hotel.edit(CONVERTERS)
        hotel.start(release)
        assert "Active: release 2 (" in hotel.command_line(release, last, "release", "wait")
        clients = [hotel.spawn(release, last, "hotel", "old")]
        wait_for_bookings(clients[0])

        hotel.kill(first)  # so that it has entries to replay
        hotel.start(today, first)
        clients.append(hotel.spawn(today, last, "hotel", "new"))
        view = pool.submit(book_in_a_view)
        try:
            wait_for_bookings(clients[1])
            for member in (second, last):
                hotel.start(today, member)
            hotel.wait_for_upgrade()
            for leader in (first, last):
                hotel.lead(leader)
                for client in clients:
                    wait_for_bookings(client)
        finally:
            (tmp_path / "stop").touch()
        view.result()
        check_bookings(hotel, keys, clients)
        assert hotel.log_lines("refused with") == []
