"""One deployment brings raft-http, a split and a change of type, with calls under way."""

import re
from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.releases.clusters import DIFFERS, TypedCluster
from harness.waiting import wait_until

pytestmark = [pytest.mark.wide, pytest.mark.process, pytest.mark.timeout(600)]


def booked_by(client):
    return re.findall(r"^booked (\S+)$", client.output(), re.MULTILINE)


def wait_for_bookings(client):
    enough = len(booked_by(client)) + 3
    wait_until(lambda: not client.running or len(booked_by(client)) > enough, "more bookings")
    assert client.running, client.output()


def test_every_acknowledged_booking_is_stored_once_and_converted_once(release, today, tmp_path):
    stop = tmp_path / "stop"
    keys = ["old", "new"]  # each client repeats one call with its name as the key
    with TypedCluster(tmp_path, module="hotel_server") as hotel, ThreadPoolExecutor(1) as pool:
        first, second, last = hotel.members

        def book_in_a_view():
            while not stop.exists():
                keys.append(f"view/{len(keys)}")
                assert hotel.ask(first, "book", key=keys[-1])

        hotel.start(release)
        old_client = hotel.spawn(release, last, "hotel", "old")
        wait_for_bookings(old_client)
        hotel.edit({"HAS_CONVERTERS = False": "HAS_CONVERTERS = True"})
        hotel.start(today, first)
        new_client = hotel.spawn(today, last, "hotel", "new")
        view = pool.submit(book_in_a_view)
        try:
            wait_for_bookings(new_client)
            for member in (second, last):
                hotel.start(today, member)
            hotel.wait_for_upgrade()
            for leader in (first, last):
                hotel.lead(leader)
                wait_for_bookings(old_client)
                wait_for_bookings(new_client)
        finally:
            stop.touch()
        view.result()
        wait_until(lambda: not (old_client.running or new_client.running), "the clients end")
        for client in (old_client, new_client):
            assert "Traceback" not in client.output()
            keys += booked_by(client)
        expected = {"keys": sorted(keys), "kinds": ["Lee, Ann: 12.5"], "paid": 12.5 * len(keys)}
        for member in hotel.members:
            assert hotel.ask(member, "summary") == expected
        assert hotel.log_lines(DIFFERS) == []
