"""A name leads to the keys that Django has made of it, and to no other."""

import random

import pytest
from django.core.cache.backends.base import default_key_func

from rafthttp.contrib.signing import storable, storable_with_prefix
from rafthttp.contrib.stored_names import find_namespaces, search_keys

KNOWN = ["django/pages", "django/other", "django/other@shop", "site", "site/other", "limits@shop"]


@pytest.mark.parametrize(
    ("name", "app", "meanings"),
    [
        ("django", "", [["django/pages", "django/other"]]),
        ("django", "shop", [["django/other@shop"]]),
        ("django@shop", "", [["django/other@shop"]]),
        ("django", "blog", []),
        ("django/pages", "shop", [["django/pages"]]),
        ("django/other", "shop", [["django/other"], ["django/other@shop"]]),
        ("limits", "shop", [["limits@shop"]]),
        ("limits", "", []),
        ("site", "", [["site"]]),
    ],
)
def test_a_name_means_a_namespace_or_else_those_of_a_django_cache(name, app, meanings):
    assert find_namespaces(name, app, KNOWN) == meanings


@pytest.mark.parametrize(
    ("namespace", "prefix"),
    [
        ("django/other", ""),
        ("django:shop/other@app", "shop"),
        ("django:a.b:1/other", "a.b:1"),
        ("site/other", ""),
        ("site/other", "shop"),
    ],
)
def test_names_that_look_like_parts_of_keys_find_only_their_own(namespace, prefix):
    choose = random.Random(namespace)
    parts = ["a", "b", "1", "2", "12", "shop", "*", "é" * 600]
    names = sorted({":".join(choose.choices(parts, k=choose.randint(1, 4))) for _ in range(80)})
    name_by_key = {
        storable(default_key_func(name, prefix, version)): name
        for name in names
        for version in choose.sample([1, 2, 12], choose.randint(0, 2))
    }
    for name in names:
        if not name.startswith(f"{prefix}:"):  # that would be a whole key
            expected = {key for key, its_name in name_by_key.items() if its_name == name}
            assert set(search_keys(namespace, name_by_key, name).named) == expected


@pytest.mark.parametrize(
    ("namespace", "key", "name"),
    [
        ("django/other", ":1::1:menu", ":1:menu"),
        ("django/other", "user:2:menu", "menu"),
        ("blog/pages", "draft:ada:menu", "menu"),
        ("default", ":1:menu", "menu"),
        ("default", "session:menu", "menu"),
    ],
)
def test_a_key_that_may_have_another_name_is_only_a_hint(namespace, key, name):
    search = search_keys(namespace, [key, "other"], name)
    assert (search.named, search.similar) == ([], [key])


@pytest.mark.parametrize(("head", "is_guess"), [(":2:", False), ("user:2:", True)])
def test_a_hashed_key_is_as_certain_as_the_others_of_its_namespace(head, is_guess):
    name = "x" * 2000
    key = storable(head + name)
    search = search_keys("site/other", [key, f"{head}menu"], name)
    assert (search.named, search.guessed) == ([key], {key} if is_guess else set())


@pytest.mark.parametrize("given_head", ["", "flask_cache_"])
def test_a_long_key_of_flask_is_found_behind_its_prefix(given_head):
    name = "x" * 2000
    key = storable_with_prefix("flask_cache_", name)
    assert search_keys("cachelib", [key], given_head + name).named == [key]


def test_a_whole_key_that_is_gone_does_not_name_a_key_of_another_version():
    search = search_keys("django/other", [":2::1:gone"], ":1:gone")
    assert (search.named, search.similar) == ([], [":2::1:gone"])
