"""When the log warns of evictions, with a clock that the test sets."""

import pytest

from harness.cache.copies import Copies
from harness.clocks.log_limit_clock import stop_log_limit_clock
from rafthttp.features.cache.evictions import NewEvictions
from rafthttp.features.cache.namespace import Namespace


@pytest.fixture
def clock(monkeypatch):
    return stop_log_limit_clock(monkeypatch)


def logged(caplog):
    lines = [(one.values["namespace"], one.values["evictions"]) for one in caplog.records]
    caplog.clear()
    return lines


def test_a_namespace_is_logged_at_once_and_then_every_ten_minutes_with_all_new_evictions(
    caplog, clock
):
    log, space = NewEvictions("n1"), Namespace(size_bytes_max=500)
    for clock.now, evictions, lines in [
        (0, 0, []),
        (1, 3, [("a", 3)]),
        (600, 5, []),
        (601, 9, [("a", 6)]),
        (2000, 9, []),
        (2001, 2, []),  # a backup was restored
        (2002, 3, [("a", 1)]),
    ]:
        space.evictions = evictions
        log.look({"a": space}, warns=True)
        assert logged(caplog) == lines


def test_a_new_leader_does_not_log_what_it_saw_as_a_follower(caplog):
    log = NewEvictions("n1")
    log.look({"a": Namespace(evictions=7)}, warns=False)
    log.look({"a": Namespace(evictions=8)}, warns=True)
    assert logged(caplog) == [("a", 1)]


def test_many_namespaces_get_five_lines_a_minute_and_none_hides_another(caplog, clock):
    log, spaces = NewEvictions("n1"), {str(number): Namespace() for number in range(100)}
    for clock.now in range(0, 20 * 60, 20):
        for space in spaces.values():
            space.evictions += 1
        log.look(spaces, warns=True)
    assert [name for name, _ in logged(caplog)] == list(spaces)


@pytest.mark.parametrize("ttl", [None, 86400])
@pytest.mark.parametrize(
    ("name", "option"),
    [
        ("celery/shop/results", "size_max in result_backend_transport_options"),
        ("django@shop/tasks", "RESULT_SIZE_MAX in the OPTIONS of TASKS"),
    ],
)
def test_the_warning_for_results_names_their_option_and_their_age(caplog, name, option, ttl):
    copies = Copies()
    for copies.seconds, key in ((0, "a"), (10, "a"), (20, "b"), (55, "c")):
        copies.cache.namespace(name, size_max=500).set(key, b"", ttl)
    NewEvictions("n1").look(copies.state.namespaces, warns=True)
    assert "now go at an age of 45.0 s" in caplog.text
    assert f"raise {option}, which is 500 bytes" in caplog.text


@pytest.mark.parametrize("name", ["myapp/tasks", "django/tasks", "celery/results"])
def test_the_warning_says_if_a_name_may_only_look_like_that_of_results(caplog, name):
    NewEvictions("n1").look({name: Namespace(evictions=1)}, warns=True)
    assert ("does not end in /tasks" in caplog.text) == (name == "myapp/tasks")


def test_the_warning_makes_up_no_age_for_results_of_an_earlier_release(caplog):
    NewEvictions("n1").look({"celery/results": Namespace(evictions=1)}, warns=True)
    assert "now go at an unknown age" in caplog.text
