"""Each of Celery's settings takes effect, gives one warning, or fails at the start."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from kombu import Connection, Queue

from harness.queues import celery_results
from harness.queues.celery_results import app_with
from rafthttp import ConfigError
from rafthttp.raft.support.log_limit import LogLimit
from rafthttp.state.sessions.patience import find_patience

member = celery_results.member


@pytest.fixture(autouse=True)
def forget_warnings(monkeypatch, own_adapters):
    monkeypatch.setattr("rafthttp.contrib.options._log_limit", LogLimit(float("inf")))


def open_adapters(**settings):
    app = app_with(**{"broker_url": "rafthttp://"} | settings)
    return app.connection_for_write().transport, app.backend


@pytest.mark.parametrize(
    ("settings", "words"),
    [
        ({"broker_transport_options": {"visibility_timeout": 5}}, "visibility_timeout"),
        ({"broker_transport_options": {"polling_interval": 5}}, "polling_interval"),
        ({"broker_password": "hidden"}, "broker_password"),
        ({"broker_failover_strategy": "shuffle"}, "broker_failover_strategy"),
        ({"redis_password": "hidden"}, "redis_password"),
        ({"redis_socket_timeout": 5}, "redis_socket_timeout"),
        ({"redis_backend_health_check_interval": 5}, "redis_backend_health_check_interval"),
        ({"result_backend_transport_options": {"master_name": "hidden"}}, "master_name"),
        ({"result_backend_transport_options": {"retry_policy": {"tries": 1}}}, "tries"),
        ({"result_backend_transport_options": {"retry_policy": {"timeout": "x"}}}, "number"),
    ],
)
def test_an_ignored_setting_warns_once_and_renames_no_queue(settings, words, caplog):
    for _ in range(2):
        transport, _ = open_adapters(**settings)
    [warning] = caplog.messages
    assert all(word in warning for word in words.split())
    assert "hidden" not in warning
    assert transport.prefix == "celery/"


@pytest.mark.parametrize(
    ("settings", "name"),
    [
        ({"broker_url": "rafthttp://?global_keyprefix=hidden"}, "global_keyprefix"),
        ({"broker_vhost": "hidden"}, "broker_vhost"),
        ({"redis_db": 2}, "redis_db"),
        ({"broker_use_ssl": {"password": "hidden"}}, "broker_use_ssl"),
        ({"redis_backend_use_ssl": {"ssl_password": "hidden"}}, "redis_backend_use_ssl"),
        ({"result_backend": "rafthttp://?global_keyprefix=hidden"}, "global_keyprefix"),
    ],
)
def test_a_setting_for_isolation_or_tls_is_refused(settings, name):
    app = app_with(broker_url="rafthttp://")
    app.conf.update(settings)
    with pytest.raises(ConfigError, match=f"{name} would") as raised:
        _ = app.connection_for_write().transport, app.backend
    assert "hidden" not in str(raised.value)


def test_such_settings_may_stay_once_they_are_replaced():
    transport, _ = open_adapters(
        broker_url="rafthttp:///shop-production?tls=true",
        broker_vhost="production",
        broker_use_ssl=True,
        broker_transport_options={"global_keyprefix": "production:"},
        result_backend_transport_options={"tls": True},
        redis_backend_use_ssl={"ssl_cert_reqs": 2},
    )
    assert transport.prefix == "celery/shop-production/"


def test_settings_that_are_empty_or_take_effect_do_not_warn(caplog):
    _, backend = open_adapters(
        broker_transport_options={"global_keyprefix": "", "max_retries": 1},
        result_backend_transport_options={"global_keyprefix": "shop:"},
    )
    assert backend.get_key_for_task("a") == "shop:celery-task-meta-a"
    assert caplog.messages == []


def test_the_arguments_of_a_queue_warn_except_for_priorities(member, caplog):
    with Connection("rafthttp://") as connection:
        Queue("mail", max_priority=9, message_ttl=5)(connection).declare()
    assert "x-message-ttl" in caplog.text
    assert "x-max-priority" not in caplog.text


def test_a_retry_policy_that_is_no_dict_is_refused():
    with pytest.raises(ConfigError, match="must be a dict"):
        open_adapters(result_backend_transport_options={"retry_policy": "often"})


def test_a_url_without_a_scheme_keeps_its_application():
    transport, _ = open_adapters(
        broker_url="127.0.0.1:1/shop", broker_transport="rafthttp.contrib.celery:Transport"
    )
    assert transport.prefix == "celery/shop/"


@pytest.mark.parametrize(("timeout", "gives_up"), [(1e-12, True), (None, False)])
def test_the_timeout_of_a_retry_policy_ends_the_wait(timeout, gives_up):
    _, backend = open_adapters(
        result_backend_transport_options={"retry_policy": {"timeout": timeout}}
    )
    assert backend.ensure(lambda: find_patience().gives_up(), ()) is gives_up


@pytest.mark.wide
@given(st.booleans(), st.integers(1, 1000), st.integers(2, 60))
def test_options_mean_the_same_in_the_url(lowest_first, deliveries, ttl):
    query = f"lowest_priority_first={lowest_first}&DELIVERIES_MAX={deliveries}&consumer_ttl={ttl}s"
    settings = Connection(f"rafthttp://?{query}").transport.settings
    assert settings.lowest_priority_first is lowest_first
    assert (settings.deliveries_max, settings.consumer_ttl) == (deliveries, ttl)


def test_a_list_of_urls_keeps_its_application_and_options_after_an_error(caplog):
    connection = Connection("rafthttp://127.0.0.1:1/a?timeout=2;rafthttp://127.0.0.1:2/a?timeout=2")
    settings = connection.transport.settings
    connection.maybe_switch_next()
    assert connection.clone().transport.settings == settings
    assert caplog.messages == []


def test_a_report_shows_several_addresses_and_hides_other_passwords():
    url = "rafthttp://127.0.0.1:1,127.0.0.1:2/shop"
    report = app_with(url, cache_backend="redis://:hidden@127.0.0.1:3").bugreport()
    assert f"results:{url}" in report
    assert "hidden" not in report
