"""The replicated dictionary and its snapshots."""

import io
import tracemalloc
from pathlib import Path
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from harness.raft.kv_entries import activated, delete_entry, put_entry
from rafthttp import (
    FSM,
    AsyncClient,
    EntryTooLargeError,
    Log,
    ReplicaFailedError,
)
from rafthttp.features.cluster_state import ClusterState
from rafthttp.kv.model import KEY_SIZE_BYTES_MAX, BadRequestError, KeyInfo, check_key
from rafthttp.kv.state import KeyValues
from rafthttp.raft import LogType
from rafthttp.state.replica.fsm import TypedFSM

TEXT = st.text(st.characters(exclude_categories=["Cs"]), min_size=1, max_size=8)


def filled(values: dict[str, bytes]) -> TypedFSM[KeyValues]:
    fsm = activated()
    fsm.application.values.update(values)
    return fsm


def written(fsm: FSM) -> bytes:
    sink = io.BytesIO()
    fsm.snapshot().persist(sink)
    return sink.getvalue()


def test_the_bytes_of_a_put_and_a_delete_are_fixed() -> None:
    """They are in logs on disk."""
    begin, end = b"\xf7RHCAL\x01\x92", b"\xa9condition\xc0"
    assert (
        put_entry("k", b"v") == begin + b"\xa3put\x92\xc2\x83\xa3key\xa1k\xa5value\xc4\x01v" + end
    )
    assert delete_entry("k") == begin + b"\xa6delete\x92\xc2\x82\xa3key\xa1k" + end


def test_the_log_of_another_program_is_not_taken_for_an_empty_state() -> None:
    with pytest.raises(ReplicaFailedError, match="another program"):
        TypedFSM(KeyValues, ClusterState).apply(Log(1, 1, LogType.COMMAND, b"\x01\x01\x00\x01kv"))


@pytest.mark.parametrize(
    ("key", "says"),
    [("", "empty"), ("ä" * (KEY_SIZE_BYTES_MAX // 2) + "a", "at most 4096"), ("\udc80", "UTF-8")],
    ids=["empty", "long", "surrogate"],
)
def test_invalid_keys_are_refused(key: str, says: str) -> None:
    with pytest.raises(BadRequestError, match=says):
        check_key(key)


@pytest.mark.slow
@given(keys=st.sets(TEXT, max_size=30), prefix=st.text(max_size=2), limit=st.integers(1, 5))
def test_pages_put_together_are_the_whole_list(keys: set[str], prefix: str, limit: int) -> None:
    state = KeyValues()
    for key in keys:
        state.put(key, b"v")
    found: list[KeyInfo] = []
    while page := state.page(prefix, found[-1].key if found else "", limit):
        assert len(page) <= limit
        found += page
    assert found == [KeyInfo(key, 1) for key in sorted(keys) if key.startswith(prefix)]


@pytest.mark.wide
@settings(deadline=None)
@given(st.dictionaries(TEXT, st.binary(max_size=20), max_size=20))
def test_a_snapshot_restores_to_the_same(values: dict[str, bytes]) -> None:
    other = filled({"gone": b"after restore"})
    other.restore(io.BytesIO(written(filled(values))))
    assert other.application.values == values
    assert [info.key for info in other.application.page("", "", 100)] == sorted(values)


def test_later_changes_are_not_in_a_snapshot() -> None:
    fsm = filled({"a": b"1"})
    snapshot, sink = fsm.snapshot(), io.BytesIO()
    fsm.application.values.update({"a": b"2", "b": b"3"})
    snapshot.persist(sink)
    fsm.restore(io.BytesIO(sink.getvalue()))
    assert fsm.application.values == {"a": b"1"}


@pytest.mark.wide
def test_a_damaged_snapshot_is_refused_and_the_old_state_stays() -> None:
    whole, fsm = written(filled({"a": b"12345"})), filled({"old": b"state"})
    content = b"\x91\xa1a\x91\xc4\x0512345"
    wrong = (b"\x90\x92\xa1a\xc4\x05", b"\x90\xdf\x7f\xff\xff\xff", b"\x90\xdd\x7f\xff\xff\xff")
    for damaged in (
        *(whole[:size] for size in range(len(whole))),
        *(whole.replace(content, begin + b"12345") for begin in wrong),
        whole + b"\xc0",
        whole.replace(b"RHSTA\x03", b"RHSTA\x04"),
    ):
        with pytest.raises(ValueError, match="the snapshot"):
            fsm.restore(io.BytesIO(damaged))
        assert fsm.application.values == {"old": b"state"}


@pytest.mark.wide
@pytest.mark.parametrize(
    ("count", "size"),
    [
        (1 << 10, 64 << 10),
        pytest.param(1 << 14, 64 << 10, marks=pytest.mark.soak),
        pytest.param(1 << 20, 1 << 10, marks=pytest.mark.soak),
    ],
)
def test_snapshot_and_restore_need_no_copy_of_the_values(
    tmp_path: Path, count: int, size: int
) -> None:
    fsm, restored = filled(dict.fromkeys(map(str, range(count)), bytes(size))), activated()
    file = tmp_path / "snapshot"
    tracemalloc.start()
    try:
        with file.open("wb") as sink:
            fsm.snapshot().persist(sink)
        _, writing = tracemalloc.get_traced_memory()
        with file.open("rb") as source:
            restored.restore(source)
        state, peak = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
        file.unlink()
    print(f"extra MiB: {writing / 2**20:.1f} to write, {(peak - state) / 2**20:.1f} to restore")
    assert max(writing, peak - state) < (8 << 20) + 40 * count
    assert restored.application.values == fsm.application.values


@pytest.mark.slow
async def test_a_low_entry_limit_spares_the_entry_that_describes_the_commands(services, http):
    async with services(config={"entry_size_bytes_max": 500}) as (member,), http(member) as client:
        assert (await client.put("/kv/key", content=bytes(100))).status_code == 204
        assert (await client.put("/kv/key", content=bytes(500))).status_code == 413


@pytest.mark.slow
async def test_a_typed_client_cannot_store_what_the_http_api_refuses(services: Any) -> None:
    async with (
        services(config={"entry_size_bytes_max": 10_000}) as (member,),
        AsyncClient([member.url]) as client,
    ):
        for key in ("", "\xe9" * KEY_SIZE_BYTES_MAX):
            with pytest.raises(BadRequestError):
                await client.call(KeyValues.put, key, b"")
            with pytest.raises(BadRequestError):
                await client.call(KeyValues.delete, key)
        with pytest.raises(EntryTooLargeError):
            await client.call(KeyValues.put, "a", bytes(10_001))
        assert not member.node.state.values
