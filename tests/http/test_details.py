"""A lasting cause has one id and one line in the log, however many others there are."""

from rafthttp.http.details import logged_id


def test_many_causes_that_take_turns_are_each_logged_once(caplog):
    causes = [f"the queue q{number} is full" for number in range(200)]
    ids = [logged_id(cause) for cause in causes]
    assert [logged_id(cause) for cause in causes] == ids
    assert len(set(ids)) == len(causes)
    assert len(caplog.records) == len(causes)
