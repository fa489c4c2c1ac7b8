"""Keys with a ttl in the replicated dictionary, against a dictionary with a clock."""

import io
import random
from contextlib import suppress

import pytest

from harness.raft.kv_entries import activated
from rafthttp import Log
from rafthttp.kv.model import BadRequestError, Condition, ConditionFailedError
from rafthttp.kv.state import KeyValues
from rafthttp.raft import LogType
from rafthttp.state.expiring import REMOVALS_MAX, SLOT_NS

SECOND = 10**9


def apply(fsm, time_ns, function, *args):
    method, entry = fsm.encode(function, args, {})
    log = Log(fsm.history.index + 1, 1, LogType.COMMAND, entry, appended_at_ns=time_ns)
    return fsm.result(method, fsm.apply(log))


def restored(fsm):
    sink, other = io.BytesIO(), activated()
    fsm.snapshot().persist(sink)
    sink.seek(0)
    other.restore(sink)
    return other


@pytest.mark.wide
@pytest.mark.parametrize("seed", range(5))
def test_keys_expire_as_in_a_dictionary_with_a_clock(seed, monkeypatch):
    """The time of the entries also goes back, and removals are applied late."""
    monkeypatch.setattr("rafthttp.state.expiring._GROUP_KEYS_MAX", 1 + seed)
    chance, fsm = random.Random(seed), activated()
    model, time_ns, clock_ns, removal = {}, 100 * SECOND, 0, (KeyValues.expire, ([], 0))
    for step in range(300):
        time_ns += chance.randint(-SECOND // 2, SECOND)
        key = chance.choice("abcde")
        value = b"%d" % step
        action = chance.choice(["put_ttl", "put_ttl", "put", "delete", "expire", "restore"])
        is_write = action in ("put_ttl", "put", "delete")
        condition = chance.choice([None, Condition(["*"], []), Condition([], ["*"])])
        deadline_ns = model.get(key, (None, None))[1]
        if action in ("put_ttl", "expire") or (is_write and condition and deadline_ns):
            clock_ns = max(clock_ns, time_ns)
        exists = key in model and (deadline_ns is None or deadline_ns > clock_ns)
        if is_write:
            ttl_ns = chance.randint(1, 3 * SECOND) if action == "put_ttl" else None
            call = (KeyValues.put_with_ttl, key, value, ttl_ns) if ttl_ns else None
            call = call or (
                (KeyValues.put, key, value) if action == "put" else (KeyValues.delete, key)
            )
            if condition and exists != bool(condition.match):
                with pytest.raises(ConditionFailedError):
                    apply(fsm, time_ns, *call, condition)
            else:
                apply(fsm, time_ns, *call, condition)
                model[key] = value, ttl_ns and clock_ns + ttl_ns
                if action == "delete":
                    del model[key]
        elif action == "expire":
            with suppress(LookupError):
                apply(fsm, time_ns, removal[0], *removal[1])
                for gone in removal[1][0]:
                    assert model.pop(gone)[1] <= clock_ns
            removal = fsm.application.removal(0)
            ended_ns = clock_ns - clock_ns % SLOT_NS
            due = {one for one, (_, at_ns) in model.items() if at_ns and at_ns < ended_ns}
            assert set(removal[1][0]) == due
        elif step % 5 == 0:
            fsm = restored(fsm)
        state = fsm.application
        assert {one: (got, state.expires_at.get(one)) for one, got in state.values.items()} == model
        assert state.clock_ns == clock_ns


def test_a_ttl_counts_from_the_senders_time_if_the_leaders_clock_is_behind():
    fsm = activated()
    apply(fsm, SECOND, KeyValues.put_with_ttl, "a", b"", SECOND, None, 50 * SECOND)
    assert fsm.application.expires_at == {"a": 51 * SECOND}


def test_a_removal_is_bounded_in_keys_and_in_bytes():
    state = KeyValues()
    for number in range(REMOVALS_MAX + 1):
        state.put_with_ttl(f"ä{number:05}", b"", 1)
    later_ns = state.clock_ns + SECOND
    counts = [len(state.removal(later_ns, size)[1][0]) for size in (1 << 20, 100, 0)]
    assert counts == [REMOVALS_MAX, 10, 1]


def test_bad_calls_of_a_client_change_no_key():
    state = KeyValues()
    state.put_with_ttl("a", b"1", 1)
    for ttl_ns in (0, -1, 10**19):
        with pytest.raises(BadRequestError, match="ttl"):
            state.put_with_ttl("a", b"2", ttl_ns)
    for keys in (["a", "a"], ["a", "b"]):
        with pytest.raises(LookupError):
            state.expire(keys, state.clock_ns + SECOND)
    assert state.values == {"a": b"1"}
