"""The rules of broadcasts and Channels in a simulated site, and that each check can fail."""

import asyncio

import pytest

from harness.runs.search import first_failure, run_until_seen
from harness.server_simulator import broadcast_trials
from harness.server_simulator.site import Plan, simulate_site
from rafthttp.contrib.channels import backlog, inboxes, readers
from rafthttp.contrib.channels.feed import LayerFeed
from rafthttp.features.queues import ring
from rafthttp.features.queues.listeners import Listeners

pytestmark = [pytest.mark.slow, pytest.mark.interpreted]


def simulate(patch, rule, members=1, seed=0):
    steps = ("snapshot",) * 8
    if rule in broadcast_trials.TRIALS:
        patch.setattr(broadcast_trials, "TRIALS", (rule,))
        steps = ()
    return simulate_site(seed, Plan(members, ("broadcasts",), steps)).seen


@pytest.mark.wide
@pytest.mark.parametrize("rule", broadcast_trials.TRIALS)
def test_a_site_passes_each_trial(monkeypatch, rule):
    assert simulate(monkeypatch, rule, 3)[f"trial: {rule}"]


@pytest.mark.wide
def test_sockets_join_and_leave_by_the_log(monkeypatch):
    events = ("message within a visit", "message outside a visit")
    run_until_seen(lambda seed: simulate(monkeypatch, "joining", seed=seed), events)


def change_at_once(patch, kind):
    change_group = LayerFeed.change_group

    async def change_some_at_once(feed, change):
        if change.kind == kind:
            feed._inboxes.prepare_change(change)()
        await change_group(feed, change)

    patch.setattr(LayerFeed, "change_group", change_some_at_once)


def join_at_once(patch):
    change_at_once(patch, "group_add")


def leave_at_once(patch):
    change_at_once(patch, "group_discard")


def count_from_the_arrival(patch):
    patch.setattr(
        LayerFeed,
        "_forward_broadcast",
        lambda feed, _, body: feed._inboxes.handle_broadcast(body, 0),
    )


def end_memberships_by_the_arrival(patch):
    members = inboxes.Inboxes._list_group
    patch.setattr(
        inboxes.Inboxes,
        "_list_group",
        lambda own, group, _: members(own, group, inboxes.monotonic()),
    )


def read_for_each_socket(patch):
    change_group = LayerFeed.change_group
    lock = asyncio.Lock()

    async def change_in_turn(feed, change):
        async with lock:
            await change_group(feed, change)

    patch.setattr(LayerFeed, "change_group", change_in_turn)


def take_live_listeners_back(patch):
    begin = Listeners._start_listeners

    def begin_as_ready(own, listeners, now):
        begin(own, listeners, now)
        own._make_ready(listeners)

    patch.setattr(Listeners, "_start_listeners", begin_as_ready)


def drop_the_oldest_of_all(patch):
    patch.setattr(
        ring.Ring, "_choose_flow", lambda own, _: own._flows[next(iter(own._reserve)).flow_name]
    )


def take_all_groups_for_one(patch):
    patch.setattr(ring, "_name_flow", lambda topic, _: topic)


def let_a_busy_group_fill_a_socket(patch):
    patch.setattr(backlog.ChannelBacklog, "_evict_from_busiest_group", lambda *_: False)


def remove_messages_singly(patch):
    patch.setattr(readers, "BATCH_MAX", 1)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("plant", "rule"),
    [
        (join_at_once, "joining"),
        (leave_at_once, "leaving"),
        (count_from_the_arrival, "expiry"),
        (end_memberships_by_the_arrival, "expiry"),
        (read_for_each_socket, "reconnect"),
        (take_live_listeners_back, "resuming"),
        (drop_the_oldest_of_all, "busy"),
        (take_all_groups_for_one, "busy"),
        (let_a_busy_group_fill_a_socket, "busy"),
        (remove_messages_singly, "runworker"),
    ],
)
def test_a_planted_bug_of_broadcasts_is_found(monkeypatch, plant, rule):
    def run(seed):
        with monkeypatch.context() as patch:
            plant(patch)  # anew, because a bug's lock belongs to one event loop
            simulate(patch, rule, seed=seed)

    assert first_failure(run, f"InvariantError: {rule}:")
