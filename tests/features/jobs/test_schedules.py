"""When runs are due, by interval and by cron expression, also when the clocks change."""

import random
from datetime import UTC, datetime, timedelta, timezone
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError

import pytest

from harness.suite.sizes import some_quick
from rafthttp import ConfigError
from rafthttp.features.jobs.schedules import Cron, Every, Schedule, zone_of


def at(text: str) -> float:
    return datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp()


@pytest.mark.parametrize(
    ("schedule", "now", "latest", "following"),
    [
        (Every(60), "2026-03-01 12:00:59.999", "2026-03-01 12:00:00", "2026-03-01 12:01:00"),
        (Every(60), "2026-03-01 12:01:00", "2026-03-01 12:01:00", "2026-03-01 12:02:00"),
        (Cron("0 3 * * *"), "2026-03-01 02:59:59.5", "2026-02-28 03:00:00", "2026-03-01 03:00:00"),
        (Cron("0 3 * * *"), "2026-03-01 03:00:00", "2026-03-01 03:00:00", "2026-03-02 03:00:00"),
        (Cron("0 3 * * *"), "2026-03-01 03:00:00.5", "2026-03-01 03:00:00", "2026-03-02 03:00:00"),
        (Cron("0 0 29 2 *"), "2026-03-01 03:00:00", "2024-02-29 00:00:00", "2028-02-29 00:00:00"),
    ],
)
def test_runs_are_due_at(schedule: Schedule, now: str, latest: str, following: str) -> None:
    assert schedule.latest(at(now)) == round(at(latest) * 1000)
    assert schedule.following(at(now)) == at(following)


@pytest.mark.parametrize(
    ("expression", "text"), [("nightly", "which is no schedule"), ("0 0 30 2 *", "no schedule")]
)
def test_an_expression_without_times_is_refused(expression: str, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        Cron(expression)


def test_an_interval_below_a_second_is_refused() -> None:
    with pytest.raises(ConfigError, match=r"every is 0\.5; it must be at least 1"):
        Every(0.5)


@pytest.mark.parametrize(
    ("shorthand", "following"),
    [
        ("@hourly", "2026-03-03 13:00"),
        (" @Daily\n", "2026-03-04"),
        ("@MIDNIGHT", "2026-03-04"),
        ("@weekly", "2026-03-08"),
        ("@monthly", "2026-04-01"),
        ("@yearly", "2027-01-01"),
        ("@annually", "2027-01-01"),
    ],
)
def test_a_shorthand_means_what_it_does_in_a_crontab(shorthand: str, following: str) -> None:
    assert Cron(shorthand).following(at("2026-03-03 12:30")) == at(following)


@pytest.mark.parametrize(
    ("expression", "text"),
    [
        ("@Reboot", r"Write @node.job\(once=True\)"),
        ("@every 5m", "one of @hourly, @daily"),
        ("CRON_TZ=Europe/London 0 3 * * *", "Give the time zone as timezone="),
        ("", "no schedule"),
    ],
)
def test_the_refusal_of_an_expression_says_what_to_write(expression: str, text: str) -> None:
    with pytest.raises(ConfigError, match=text):
        Cron(expression)


@pytest.mark.parametrize("name", ["Europe/Lundon", "Europe", "", "../zone", "a\0b", "x" * 5000])
def test_an_unknown_time_zone_is_refused(name: str) -> None:
    with pytest.raises(ConfigError, match="Write a name such as 'Europe/London'"):
        zone_of(name)


def test_a_machine_without_time_zones_has_utc_and_names_the_remedy(monkeypatch) -> None:
    class Lacking:
        def __init__(self, name):
            raise ZoneInfoNotFoundError(name)

    monkeypatch.setattr("rafthttp.features.jobs.schedules.ZoneInfo", Lacking)
    assert zone_of("UTC") is UTC
    with pytest.raises(ConfigError, match="pip install tzdata"):
        zone_of("Europe/London")


def test_an_offset_is_no_time_zone() -> None:
    with pytest.raises(TypeError, match="it must be a name such as"):
        zone_of(timezone(timedelta(hours=1)))


@pytest.mark.parametrize(
    ("expression", "now", "times"),
    [
        ("30 1 * * *", "2026-03-28 12:00", ["29 02:00+0100", "30 01:30+0100"]),
        ("0,30 1,2 * * *", "2026-03-28 12:00", ["29 02:00+0100", "29 02:30+0100"]),
        ("30 * * * *", "2026-03-29 00:00", ["29 00:30+0000", "29 02:30+0100"]),
        ("30 1 * * *", "2026-10-24 12:00", ["25 01:30+0100", "26 01:30+0000"]),
        ("30 * * * *", "2026-10-25 00:00", ["25 01:30+0100", "25 01:30+0000", "25 02:30+0000"]),
    ],
)
def test_runs_in_the_hour_that_london_skips_and_in_the_one_it_repeats(expression, now, times):
    london = ZoneInfo("Europe/London")
    schedule, due = Cron(expression, london), at(now)
    for expected in times:
        due = schedule.following(due)
        assert f"{datetime.fromtimestamp(due, london):%d %H:%M%z}" == expected


def due_minute_by_minute(zone, minutes, hours, follows_clocks, first, last):
    """Returns the due times as a clock on the wall gives them."""
    found, highest = [], datetime.fromtimestamp(first - 60, zone).replace(tzinfo=None)
    for second in range(first, last, 60):
        shown = datetime.fromtimestamp(second, zone).replace(tzinfo=None)
        passed = [shown] if follows_clocks else []
        while not follows_clocks and highest < shown:
            highest += timedelta(minutes=1)
            passed.append(highest)
        if any(one.minute in minutes and one.hour in hours for one in passed):
            found.append(second)
    return found


@pytest.mark.parametrize(
    ("name", "day"),
    some_quick(
        [
            ("Europe/Dublin", "2026-03-29"),
            ("Europe/Dublin", "2026-10-25"),
            ("America/New_York", "2025-03-09"),
            ("America/New_York", "2025-11-02"),
            ("Australia/Lord_Howe", "2025-04-05"),
            ("Australia/Lord_Howe", "2025-10-04"),
            ("America/Santiago", "2024-04-07"),
            ("America/Santiago", "2024-09-08"),
            ("Antarctica/Troll", "2025-10-26"),
            ("Pacific/Apia", "2011-12-30"),
        ],
        every=5,
    ),
)
def test_the_latest_and_the_following_run_agree_with_the_clocks(name: str, day: str) -> None:
    rng, zone, middle = random.Random(name + day), ZoneInfo(name), int(at(day))
    offset = datetime.fromtimestamp(middle, zone).utcoffset()
    jump = next(
        second
        for second in range(middle, middle + 86_400, 1800)
        if datetime.fromtimestamp(second, zone).utcoffset() != offset
    )
    for _ in range(3):
        minutes = rng.choice([rng.sample([0, 15, 30, 59], 2), [45], None])
        hours = rng.choice([rng.sample([23, 0, 1, 2, 3], 3), [rng.randrange(3)], None])
        fields = [",".join(map(str, one)) if one else "*" for one in (minutes, hours)]
        schedule = Cron(f"{' '.join(fields)} * * *", zone)
        span = jump - 50 * 3600, jump + 50 * 3600
        times = due_minute_by_minute(
            zone, minutes or range(60), hours or range(24), "*" in fields, *span
        )
        near = [jump + rng.uniform(-8000, 8000) for _ in range(10)]
        for now in (*near, jump - 1, jump, min(one for one in times if one > jump)):
            assert schedule.latest(now) == 1000 * max(one for one in times if one <= now), schedule
            assert schedule.following(now) == min(one for one in times if one > now), schedule


@pytest.mark.parametrize(
    ("weekdays", "same"),
    [("MON-SUN", "*"), ("sat-sun", "6,0"), ("5-0,TUE", "0,2,5,6"), ("SUN-SUN", "0")],
)
def test_a_range_of_weekdays_may_end_with_sunday(weekdays: str, same: str) -> None:
    days = [at("2026-03-01 12:00") + day * 86400 for day in range(7)]
    given, meant = Cron(f"0 0 * * {weekdays}"), Cron(f"0 0 * * {same}")
    assert list(map(given.following, days)) == list(map(meant.following, days))
    assert str(given) == f"0 0 * * {weekdays} UTC"


def test_the_refusal_of_a_range_that_wraps_around_says_what_to_write() -> None:
    with pytest.raises(ConfigError, match="write 22-23,0-2 for 22-2, or FRI-SUN,MON for FRI-MON"):
        Cron("0 0 * * fri-mon")
    assert Cron("0 22-23,0-2 * * FRI-SUN,MON").following(0) == 24 * 3600


@pytest.mark.parametrize(
    ("expression", "warns"),
    [
        ("*/90 * * * *", True),
        ("0 */36 * * *", True),
        ("*/90 * * * * *", True),
        ("*/60 */24 * * *", False),
        ("0 */36 * * * *", False),
    ],
)
def test_a_step_that_is_longer_than_its_field_warns(expression: str, warns: bool, caplog) -> None:
    Cron(expression)
    assert ("For an interval, write every=" in caplog.text) == warns
