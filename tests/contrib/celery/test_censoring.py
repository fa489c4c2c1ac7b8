"""Celery's report shows each form of a list of members. Only Celery before 5.7 needs help."""

import pytest

from harness.queues.celery_results import app_with


@pytest.mark.usefixtures("own_adapters")
@pytest.mark.parametrize("separator", [";rafthttp://", ";", " "])
def test_a_report_shows_a_list_without_commas(separator):
    url = f"rafthttp://127.0.0.1:1{separator}127.0.0.1:2"
    assert f"results:{url}" in app_with(url).bugreport()
