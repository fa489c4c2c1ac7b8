"""A cookie leads to its session's key, with each engine of Django that uses the cache."""

import pytest
from django.contrib.sessions.backends import cache, cached_db
from django.core.cache.backends.base import default_key_func

from rafthttp.contrib.stored_names import search_keys


@pytest.mark.parametrize("engine", [cache, cached_db])
def test_a_session_is_found_by_its_cookie(engine):
    key = default_key_func(engine.KEY_PREFIX + "c00kie", "", 1)
    assert search_keys("django/sessions", [key], "c00kie").named == [key]


@pytest.mark.parametrize("head", ["", "shop|", "shop:", "a:b:c:"])
def test_a_session_is_found_after_a_key_function_that_puts_anything_before_it(head):
    keys = [head + cache.KEY_PREFIX + cookie for cookie in ("c00kie", "xc00kie")]
    search = search_keys("site/sessions", keys, "c00kie")
    assert (search.named, search.guessed) == (keys[:1], set())


@pytest.mark.parametrize(
    ("namespace", "others"),
    [("default", []), ("sessions", ["session:other"]), ("sessions", ["shop_other"])],
)
def test_another_key_with_the_id_of_a_session_is_only_a_guess(namespace, others):
    cookie = "Ipskll4g6uJa_U9EsZyguHj6h5MU2m2AOco1X1Cg"
    search = search_keys(namespace, [f"cart:{cookie}", *others], cookie)
    assert search.guessed == set(search.named) == {f"cart:{cookie}"}


def test_the_end_of_a_cookie_is_only_a_guess_even_for_the_last_session():
    key = "session:AbCdEfGhIjKlMnOpQrStUvWxYz0123456789abcdefg"
    assert search_keys("sessions", [key], key[-29:]).guessed == {key}


def test_a_key_of_flask_caching_is_found_in_a_namespace_that_django_could_have():
    search = search_keys("shop/pages", ["flask_cache_user:1:menu"], "user:1:menu")
    assert (search.named, search.guessed) == (["flask_cache_user:1:menu"], set())
