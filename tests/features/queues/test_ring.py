"""What the ring keeps if topics and groups compete, and that it reports all that it drops."""

import random

import pytest
from msgspec import msgpack

from rafthttp.features.queues import ring
from rafthttp.features.queues.ring import Ring

LAYER = "channels/asgi"


@pytest.fixture
def kept(monkeypatch):
    monkeypatch.setattr(ring, "BROADCASTS_MAX", 400)
    monkeypatch.setattr(ring, "SIZE_BYTES_MAX", 100_000)
    return Ring(0)


def add(kept, topic, body=b"", seconds=0):
    kept.add(kept.last + 1, topic, body, seconds * 10**9)
    return kept.last, topic, body


def add_to_group(kept, group, body=b""):
    return add(kept, LAYER, msgpack.encode(["group_send", group, "", body, b"", ""]))


@pytest.mark.parametrize("send", [add, add_to_group])
@pytest.mark.parametrize("size_bytes", [0, 5000])
@pytest.mark.parametrize("busy_count", [1, 3, 70])
def test_busy_flows_cost_a_quiet_one_nothing(kept, send, size_bytes, busy_count):
    quiet = [send(kept, "quiet") for _ in range(4)]
    for number in range(1200):
        send(kept, f"busy {number % busy_count}", bytes(size_bytes))
    heard = kept.after(0, None)
    assert heard.broadcasts[:4] == quiet
    assert heard.dropped


def test_results_of_celery_cause_no_gap_in_a_topic(kept):
    quiet = add(kept, "quiet")
    for number in range(2000):
        add(kept, f"cache/{number}")
    for topics in (None, {"quiet", "cache/0"}):
        heard = kept.after(0, topics)
        assert (heard.broadcasts[0], heard.find_gap("quiet")) == (quiet, 0)
        assert heard.find_gap("cache/0") == heard.floor == kept.last - ring.BROADCASTS_MAX


def test_idle_topics_leave_room_for_a_burst(kept):
    for number in range(1000):
        add(kept, f"idle {number}")
    burst = [add(kept, "burst") for _ in range(ring.BROADCASTS_MAX)]
    assert kept.after(0, {"burst"}).broadcasts == burst


def test_topics_that_ended_long_ago_make_room_in_the_reserve(kept):
    for number in range(1000):
        add(kept, f"idle {number}")
    moderate = [add(kept, "moderate", seconds=3600) for _ in range(30)]
    for _ in range(1000):
        add(kept, "busy", seconds=3600)
    assert kept.after(0, {"moderate"}).broadcasts == moderate


@pytest.mark.parametrize("seed", range(10))
def test_each_broadcast_is_kept_in_order_or_reported_and_memory_is_bounded(kept, seed, monkeypatch):
    monkeypatch.setattr(ring, "BROADCASTS_MAX", 12)
    rng = random.Random(seed)
    sent = []
    for _ in range(150):
        topic = rng.choice(["app/", "cache/", "channels/"]) + str(int(rng.expovariate(0.15)))
        body = bytes(rng.choice([0, 0, 100, 30_000]))
        sent.append(rng.choice([add, add, add_to_group])(kept, topic, body))
        after = rng.randrange(kept.last)
        topics = rng.choice([None, {rng.choice(sent)[1] for _ in range(2)}])
        heard = kept.after(after, topics)
        wanted = [item for item in sent[after:] if topics is None or item[1] in topics]
        assert heard.broadcasts == [item for item in wanted if item in heard.broadcasts]
        for item in wanted:
            assert item in heard.broadcasts or item[0] <= heard.find_gap(item[1])
        assert len(heard.broadcasts) <= 2 * ring.BROADCASTS_MAX
        assert sum(len(item[2]) for item in heard.broadcasts) <= 2 * ring.SIZE_BYTES_MAX
