"""`cache.lock` behaves as that of django-redis."""

import gc
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from decimal import Decimal

import pytest
from django.conf import UserSettingsHolder, global_settings, settings

from harness.faults.interruptions import is_interrupted
from harness.waiting import TIMEOUT_SECONDS
from rafthttp import Outcome, TimedOutError
from rafthttp.client.features.remote_claims import RemoteClaims
from rafthttp.contrib.django import LockError, LockNotOwnedError, MemoryCache
from rafthttp.features.locks import claims
from rafthttp.raft.runtime.clock import boot_ns


@pytest.fixture
def cache():
    before, settings._wrapped = settings._wrapped, UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    yield MemoryCache("", {})
    settings._wrapped = before


@pytest.mark.slow
def test_a_lock_excludes_others_until_its_release_also_after_clear(cache):
    other = cache.lock("import", blocking_timeout=0.01)
    with cache.lock("import") as lock:
        cache.clear()
        assert (lock.owned(), other.owned(), other.locked()) == (True, False, True)
        assert not other.acquire(blocking=False)
        with pytest.raises(LockError, match="not free"), other:
            pass
        with pytest.raises(LockError, match="no timeout"):
            lock.extend(1)
        with cache.lock("import", 2), MemoryCache("", {"KEY_PREFIX": "p"}).lock("import"):
            pass
    assert not lock.owned()
    with pytest.raises(LockError, match="released already"):
        lock.release()
    assert other.acquire(blocking_timeout=30)
    other.release()
    with cache.lock("é" * 200, timeout=60):
        assert not cache.lock("another").locked()


def test_the_timeout_of_a_lock_counts_a_sleep_of_the_machine(cache, monkeypatch):
    lock = cache.lock("import", timeout=600)
    assert lock.acquire()
    assert lock.extend(100, replace_ttl=True)  # so its lease outlasts the sleep
    monkeypatch.setattr(claims, "boot_ns", lambda: boot_ns() + 101 * 10**9)
    assert not lock.owned()
    with pytest.raises(LockNotOwnedError):
        lock.release()


def test_a_lock_ends_at_its_timeout_and_its_late_release_spares_the_next_holder(cache):
    first = cache.lock("import", timeout=600)
    assert first.acquire()
    assert first.extend(600)
    assert first.reacquire()
    assert first.extend(0.01, replace_ttl=True)
    with cache.lock("import", blocking_timeout=30) as second:
        with pytest.raises(LockNotOwnedError):
            first.extend(1)
        with pytest.raises(LockNotOwnedError):
            first.release()
        assert second.owned()
        assert first.locked()
    assert cache.lock("once", timeout=0.01).acquire()
    with cache.lock("once", blocking_timeout=30) as later:
        assert later.owned()


def test_another_thread_may_release_only_a_lock_that_is_not_thread_local(cache):
    own, shared = cache.lock("own"), cache.lock("shared", thread_local=False)
    with ThreadPoolExecutor(1) as pool, own:
        assert shared.acquire()
        with pytest.raises(LockError):
            pool.submit(own.release).result()
        pool.submit(shared.release).result()
        assert (own.locked(), shared.locked()) == (True, False)


@pytest.mark.wide
def test_an_exception_at_any_step_of_a_block_leaves_the_lock_free(cache):
    def use_lock():
        with cache.lock("import", blocking_timeout=TIMEOUT_SECONDS):
            pass

    use_lock()
    step = 0
    while is_interrupted(use_lock, step):
        gc.collect()
        use_lock()
        step += 1
    assert step > 20


def test_a_block_keeps_its_lock_after_the_end_of_the_thread_that_entered_it(cache):
    block = ExitStack()
    with ThreadPoolExecutor(1) as pool:
        pool.submit(block.enter_context, cache.lock("import")).result()
    gc.collect()
    assert not cache.lock("import").acquire(blocking_timeout=0.05)


def test_a_lock_that_was_acquired_without_a_block_outlives_its_object(cache):
    assert cache.lock("once").acquire()
    gc.collect()
    assert not cache.lock("once").acquire(blocking_timeout=0.05)


def test_a_lock_has_the_arguments_and_attributes_of_django_redis(cache):
    lock = cache.lock("import", None, Decimal(60), 0.5, False, 2, None, False)
    assert (lock.sleep, lock.blocking, lock.blocking_timeout) == (0.5, False, 2)
    assert (lock.thread_local, lock.raise_on_release_error) == (False, True)
    with lock, pytest.raises(LockError) as caught, cache.lock("import", blocking=False):
        pass
    assert caught.value.lock_name == lock.name
    with pytest.raises(TypeError, match="client"):
        cache.lock("import", client=object())


def test_a_block_may_only_warn_that_its_lock_has_ended(cache, caplog):
    lock = cache.lock("import", timeout=60)
    lock.raise_on_release_error = False
    with lock:
        lock.extend(0, replace_ttl=True)
    assert "has reached its timeout" in caplog.text


@pytest.mark.slow
@pytest.mark.parametrize("call", [lambda lock: lock.extend(1000), lambda lock: lock.reacquire()])
def test_more_time_that_the_cluster_has_not_confirmed_is_an_error_and_counts_not(
    cache, monkeypatch, call
):
    async def get_no_answer(*_):
        raise TimedOutError("no answer", outcome=Outcome.UNKNOWN)

    lock = cache.lock("a", timeout=100)
    assert lock.acquire()
    ends = lock._held().ends
    monkeypatch.setattr(RemoteClaims, "renew_for", get_no_answer)
    with pytest.raises(TimedOutError):
        call(lock)
    assert lock._held().ends == ends
    lock.release()


@pytest.mark.slow
def test_the_extensions_of_several_threads_add_up(cache):
    lock = cache.lock("a", timeout=100, thread_local=False)
    assert lock.acquire()
    ends = lock._held().ends
    with ThreadPoolExecutor(8) as threads:
        assert all(threads.map(lock.extend, [100] * 8))
    assert lock._held().ends == pytest.approx(ends + 800, abs=0.001)
    lock.release()


def test_a_timeout_of_0_means_for_ever(cache):
    with cache.lock("import", timeout=0) as lock:
        assert lock.reacquire()
        with pytest.raises(LockNotOwnedError, match="no timeout"):
            lock.extend(1)
        assert lock.owned()
