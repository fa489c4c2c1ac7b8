"""`rafthttp cache`, with real members and the real adapters for Django and Flask."""

import json
import pickle
import random
import sys
from asyncio import to_thread
from base64 import b64decode, urlsafe_b64encode
from itertools import chain, repeat
from unittest.mock import Mock

import pytest
from anyio.from_thread import start_blocking_portal
from django.conf import UserSettingsHolder, global_settings, settings
from django.contrib.sessions.backends import cache as session_engine
from flask import Flask, session
from flask_caching import Cache as FlaskCache

from harness.servers.typed_nodes import Empty, TypedNodes
from harness.waiting import wait_until
from rafthttp import Client, Outcome, TimedOutError, cli
from rafthttp.contrib import cachelib, django
from rafthttp.features.cache import scans
from rafthttp.features.cache.requests import CacheRequests
from rafthttp.features.cache.windows import MovingWindow, SlidingWindow
from rafthttp.http import Role, new_secret, read_secrets, role_key, write_secret

pytestmark = pytest.mark.filterwarnings("ignore::django.core.cache.CacheKeyWarning")

ODD = "<b>\n\0\x1b[2J\u202e"
SHOWN = r"<b>\n\x00\x1b[2J\u202e"


class Site:
    """A member, with the clients of an application and the command line of its operator."""

    def __init__(self, node, key_file, client, capsysbinary):
        self.node = node
        self.url = f"rafthttp://{node.address}"
        self.key_file = key_file
        self.cache = client.cache
        self.feature = node._runner.running.features.by_name["cache"]
        self._capture = capsysbinary

    def django(self, options=(), **params):
        return django.Cache(self.url, params | {"OPTIONS": dict(options, KEY_FILE=self.key_file)})

    def words(self, *arguments):
        return ["cache", *arguments, "--url", self.url, "--secret-file", str(self.key_file)]

    def output(self, *arguments, code=0):
        assert cli.run(self.words(*arguments)) == code
        return self._capture.readouterr()

    def run(self, *arguments, code=0):
        """Return the lines of both streams, which must be printable."""
        lines = b"".join(self.output(*arguments, code=code)).decode().split("\n")[:-1]
        assert all(map(str.isprintable, lines))
        return lines

    def fail(self, *arguments, code=1):
        (line,) = self.run(*arguments, code=code)
        return line

    def get(self, namespace, name):
        (line,) = self.run("get", namespace, name, "--json")
        return json.loads(line)


@pytest.fixture
def project():
    before = settings._wrapped
    settings._wrapped = UserSettingsHolder(global_settings)
    settings.SECRET_KEY = "secret"
    yield
    settings._wrapped = before


@pytest.fixture
def site(tmp_path, capsysbinary, own_adapters, project):
    with (
        start_blocking_portal() as portal,
        portal.wrap_async_context_manager(TypedNodes(tmp_path, Empty, 1)) as nodes,
        Client([nodes.running[0].address], key_file=tmp_path / "secret") as client,
    ):
        yield Site(nodes.running[0], tmp_path / "secret", client, capsysbinary)


@pytest.mark.wide
@pytest.mark.parametrize(
    ("params", "options", "namespace", "head"),
    [
        ({}, {}, "django", ":1:"),
        ({"KEY_PREFIX": "shop:eu", "VERSION": 7}, {}, "django:shop:eu", "shop:eu:7:"),
        ({"VERSION": 3}, {"NAMESPACE": "site"}, "site", ":3:"),
    ],
)
def test_a_key_of_django_is_found_by_its_name(site, params, options, namespace, head):
    cache = site.django(options, **params)
    long_name = "x" * 2000
    names = ["profile", "user:2:profile", "throttle_ada", "template.cache.menu", long_name]
    cache.set_many(dict.fromkeys(names, "value"), 600)
    assert site.run("keys", namespace, "user:*") == [f"{head}user:2:profile"]
    assert site.run("keys", namespace, f"{head}pro*") == [f"{head}profile"]
    assert json.loads(*site.run("keys", namespace, "thr*", "--json")) == {
        "namespace": f"{namespace}/counters",
        "key": f"{head}throttle_ada",
        "name": "throttle_ada",
    }
    for name in reversed(names):
        assert 540 < site.get(namespace, name)["ttl"] <= 600
        assert site.run("delete", namespace, name)[0].startswith("Deleted ")
        names.remove(name)
        assert cache.get(name) is None
        assert list(cache.get_many(names)) == names
        assert "there is no key" in site.fail("delete", namespace, name)


def _without_version(key, prefix, _):
    return f"{prefix}:{key}"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("params", "namespace", "names"),
    [
        ({"KEY_FUNCTION": lambda key, *_: key}, "site", ["user:2:cart"]),
        ({"KEY_FUNCTION": _without_version}, "django:shop", ["ada:cart"]),
        ({"KEY_FUNCTION": _without_version}, "django:shop", ["2:cart", "menu"]),
        ({"VERSION": "v7"}, "django:shop", ["cart"]),
        ({}, "site", ["cart"]),
    ],
)
def test_a_key_whose_name_is_a_guess_is_deleted_only_by_its_whole_text(
    site, params, namespace, names
):
    cache = site.django({"NAMESPACE": namespace}, KEY_PREFIX="shop", **params)
    cache.set_many(dict.fromkeys(names, "full"))
    key = cache.make_key(names[0])
    assert site.get(namespace, "cart")["key"] == key
    assert f"give its whole key: {key!r}" in site.fail("delete", namespace, "cart")
    assert cache.get(names[0]) == "full"
    site.run("delete", namespace, key)
    assert cache.get(names[0]) is None


@pytest.mark.slow
@pytest.mark.parametrize(("namespace", "prefix"), [("django", ""), ("site", "shop")])
def test_a_session_is_ended_by_its_cookie(site, monkeypatch, namespace, prefix):
    cache = site.django({"NAMESPACE": namespace}, KEY_PREFIX=prefix)
    monkeypatch.setattr(session_engine, "caches", {"default": cache})
    ada = session_engine.SessionStore()
    bob = session_engine.SessionStore()
    ada.create()
    bob.create()
    assert site.get(namespace, ada.session_key)["namespace"] == f"{namespace}/sessions"
    site.run("delete", namespace, ada.session_key)
    assert not ada.exists(ada.session_key)
    assert bob.exists(bob.session_key)


@pytest.mark.slow
def test_a_key_of_flask_is_found_by_its_name(site):
    app = Flask(__name__)
    app.config.update(
        SECRET_KEY="secret",
        CACHE_TYPE="rafthttp.contrib.flask_caching.Cache",
        CACHE_REDIS_URL=site.url,
        CACHE_OPTIONS={"key_file": site.key_file},
    )
    cache = FlaskCache(app)
    cache.set("menu", ["soup"])
    sessions = cachelib.Cache("s", members=site.url, namespace="sessions", key_file=site.key_file)
    sessions.set("session:c00kie", {"user": "ada"})  # as Flask-Session does
    site.run("delete", "cachelib", "menu")
    site.run("delete", "sessions", "c00kie")
    assert cache.get("menu") is None
    assert sessions.get("session:c00kie") is None


@pytest.mark.slow
def test_a_key_after_another_prefix_of_flask_is_read_by_its_name_but_not_deleted(site):
    app = Flask(__name__)
    app.config.update(
        SECRET_KEY="secret",
        CACHE_TYPE="rafthttp.contrib.flask_caching.Cache",
        CACHE_KEY_PREFIX="shop_",
        CACHE_REDIS_URL=site.url,
        CACHE_OPTIONS={"key_file": site.key_file},
    )
    FlaskCache(app).set_many({"menu": 1, "submenu": 2, "user:cart": 3})
    assert site.run("get", "cachelib", "menu")[1].split() == ["key", "shop_menu"]
    assert "end with it: 'shop_user:cart'" in site.fail("get", "cachelib", "cart")
    assert site.fail("delete", "cachelib", "menu").endswith("whole key: 'shop_menu' in cachelib")


@pytest.mark.slow
def test_a_name_that_is_ambiguous_or_only_ends_a_key_deletes_nothing(site):
    cache = site.django()
    cache.set("menu", "old", version=1)
    cache.set("menu", "new", version=2)
    cache.set("user:2:cart", "full")
    both = "':1:menu' in django/other, ':2:menu' in django/other"
    assert site.fail("delete", "django", "menu").endswith(both)
    assert site.fail("get", "django", "menu").endswith(both)
    assert "end with it: ':1:user:2:cart'" in site.fail("delete", "django", "cart")
    assert site.run("keys", "django") == [":1:menu", ":2:menu", ":1:user:2:cart"]
    assert site.run("delete", "django", ":1:menu") == ["Deleted ':1:menu' in django/other"]
    assert cache.get("menu", version=2) == "new"


@pytest.mark.wide
def test_get_shows_each_type_and_unpickles_nothing(site, monkeypatch):
    cache = site.django()
    cache.set("list", [1, 2], 7200)
    cache.set("count", -12, None)
    site.cache.set("text", "Köln")
    for kind in (MovingWindow, SlidingWindow):
        site.cache.internals.run(CacheRequests().hit(kind, kind.__name__, 600, 5, 1))
    monkeypatch.setattr(pickle, "loads", Mock(side_effect=AssertionError("unpickled")))

    stored = site.cache.namespace("django/other").get(":1:list")
    fields = site.get("django", "list")
    assert (fields["type"], fields["size_bytes"]) == ("signed pickle", len(stored))
    assert b64decode(fields["value_base64"]) == stored
    assert "ttl        2.0 h" in site.run("get", "django", "list")
    assert site.run("get", "django", "count") == [
        "namespace  django/other",
        "key        :1:count",
        "type       integer",
        "size       8 B",
        "ttl        never expires",
        "value      -12",
    ]
    assert site.output("get", "django", "count", "--raw").out == b"-12"
    fields = site.get("django", "count")
    assert (fields["value"], fields["ttl"]) == (-12, None)
    fields = site.get("default", "text")
    assert (fields["type"], fields["value"], fields["size_bytes"]) == ("text", "Köln", 5)
    assert site.get("default", "MovingWindow")["type"] == "moving window"
    assert site.get("default", "SlidingWindow")["type"] == "sliding window"


@pytest.mark.wide
def test_a_terminal_gets_only_text_and_a_pipe_the_exact_bytes(site, monkeypatch):
    largest = bytes(range(256)) * (16 << 10)
    odd = site.cache.namespace(ODD)
    odd.set_many({ODD: ODD.encode() + b"\xff", "large": largest})
    assert site.run("keys", ODD) == [SHOWN, "large"]
    assert json.loads(site.run("keys", ODD, "--json")[0])["key"] == ODD
    assert site.run("get", ODD, SHOWN)[-1] == rf"value      {SHOWN}\xff"
    assert site.run("get", ODD, "large")[-1].startswith("These are 1,000 of 4,194,304 bytes")
    assert site.output("get", ODD, "large", "--raw").out == largest
    assert site.fail("keys", "typo").endswith(f"These exist: {SHOWN}")
    assert site.run("keys", ODD, "none") == [f"{SHOWN} has no key that matches 'none'"]
    assert "there is no key" in site.fail("get", ODD, "\udcff")
    assert "lone surrogate" in site.fail("keys", "\udcff")
    assert "is empty" in site.fail("clear", "", "--yes")
    monkeypatch.setattr(sys.stdout, "isatty", lambda: True)
    assert site.run("get", ODD, ODD, "--raw") == [rf"{SHOWN}\xff"]
    assert site.run("delete", ODD, SHOWN) == [f"Deleted '{SHOWN}' in {SHOWN}"]
    assert site.run("clear", ODD, "--yes") == [f"Deleted keys of {SHOWN}: 1"]


@pytest.mark.slow
def test_looking_counts_no_hit_and_saves_no_key_from_eviction(site, monkeypatch):
    site.django().set("menu", "soup")
    record = site.feature.state.namespaces["django/other"].records[":1:menu"]
    note_reads = Mock()
    monkeypatch.setattr(site.feature._recent_reads, "add", note_reads)
    site.run("keys", "django")
    site.run("get", "django", "menu")
    assert not note_reads.called
    assert site.feature.counts() == {}
    assert site.feature.state.namespaces["django/other"].records[":1:menu"] == record
    site.cache.namespace("django/other").get(":1:menu")
    assert note_reads.called
    assert site.feature.counts() == {"django/other": (1, 0)}


@pytest.mark.slow
@pytest.mark.skipif(sys.platform != "linux", reason="local reads need Linux")
@pytest.mark.parametrize("words", [("delete", "pages", "home"), ("clear", "pages", "--yes")])
def test_shared_memory_loses_a_key_before_the_command_ends(site, words):
    site.cache.namespace("pages").set("home", "<html>")
    with Client(site.node) as local:
        pages = local.cache.namespace("pages", local_reads=True)

        def is_in_table():
            return any(site.feature.reader.find("pages", ["home"]) or ())

        wait_until(lambda: pages.get("home") and is_in_table(), "the key is read locally")
        site.run(*words)
        assert not is_in_table()
        assert pages.get("home") is None


@pytest.mark.slow
def test_clear_needs_yes_and_spares_other_caches(site):
    assert site.fail("clear", "django", "--yes").endswith("The cache is empty")
    cache = site.django()
    other = site.django(KEY_PREFIX="shop")
    cache.set_many({"a": 1, "b": 2, "throttle_ada": 3})
    other.set("a", 4)
    refusal = site.fail("clear", "django", code=2)
    assert "django/counters (1), django/other (2). Nothing was done; add --yes" in refusal
    assert "These exist: django:shop/other, " in site.fail("clear", "shop", "--yes")
    assert site.run("clear", "django/counters", "--yes") == ["Deleted keys of django/counters: 1"]
    assert cache.get("a") == 1
    assert list(map(json.loads, site.run("clear", "django", "--yes", "--json"))) == [
        {"namespace": "django/counters", "deleted": 0},
        {"namespace": "django/other", "deleted": 2},
    ]
    assert (cache.get("a"), other.get("a")) == (None, 4)
    assert site.run("keys", "django") == ["django has no keys"]
    assert site.run("keys", "django", "--json") == []


@pytest.mark.slow
@pytest.mark.parametrize(("outcome", "code"), [(Outcome.DEFINITE, 1), (Outcome.UNKNOWN, 4)])
def test_a_clear_that_fails_halfway_says_what_it_has_cleared(site, monkeypatch, outcome, code):
    site.django().set_many({"throttle_ada": 1, "menu": 2})
    first = CacheRequests("django/counters").clear()
    error = TimedOutError("late", outcome=outcome)
    monkeypatch.setattr(CacheRequests, "clear", Mock(side_effect=[first, error]))
    assert "cleared django/counters, but" in site.fail("clear", "django", "--yes", code=code)
    assert site.run("keys", "django") == [":1:menu"]


@pytest.mark.slow
def test_the_application_in_the_url_chooses_its_own_cache(site):
    plain = site.django()
    plain.set("menu", "plain")
    site.url += "/shop"
    assert "URL's application shop" in site.fail("clear", "django", "--yes")
    shop = site.django()
    shop.set("menu", "shop")
    assert "nothing was done" in site.fail("clear", "django/other", "--yes")
    assert site.run("clear", "django", "--yes") == ["Deleted keys of django/other@shop: 1"]
    assert (plain.get("menu"), shop.get("menu")) == ("plain", None)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("path", "namespace", "cause", "code"),
    [
        ("/staging", "django/other", "remove /staging from the URL", 1),
        ("/staging/0", "django", "where APP has", 2),
        ("/staging?local_reads=maybe", "django", "option local_reads is <hidden>", 2),
    ],
)
def test_the_url_of_one_application_deletes_no_key_of_another(site, path, namespace, cause, code):
    plain = site.django()
    plain.set("menu", "plain")
    site.url += path
    assert cause in site.fail("clear", namespace, "--yes", code=code)
    assert cause in site.fail("delete", namespace, "menu", code=code)
    assert plain.get("menu") == "plain"


@pytest.mark.slow
@pytest.mark.parametrize("count", [100, 400])
def test_a_listing_copies_the_keys_once_and_each_step_is_bounded(site, monkeypatch, count):
    monkeypatch.setattr(scans, "STEP_KEYS_MAX", 10)
    names = [f"key{number}" for number in range(count)]
    site.cache.set_many(dict.fromkeys(names, 1))
    steps = Mock(wraps=site.feature._scans.step)
    lookups = Mock(wraps=site.feature._find)
    monkeypatch.setattr(site.feature._scans, "step", steps)
    monkeypatch.setattr(site.feature, "_find", lookups)
    assert site.run("keys", "default") == names
    assert len({call.args[0].number for call in steps.call_args_list[1:]}) == 1
    assert [len(call.args[0].keys) for call in lookups.call_args_list] == [10] * (count // 10)
    steps.reset_mock()
    site.run("get", "default", "key7")
    assert not steps.called


@pytest.mark.slow
def test_a_scan_that_starts_again_repeats_no_key(site, monkeypatch):
    monkeypatch.setattr(scans, "STEP_KEYS_MAX", 1)
    site.django().set_many({"a": 1, "b": 1, "c": 1})
    step = site.feature._scans.step
    positions = []

    def forgetting_step(scan, space):
        positions.append(scan.position)
        if len(positions) % 5 == 3:
            scan.number = 0  # as when another member answers
        return step(scan, space)

    monkeypatch.setattr(site.feature._scans, "step", forgetting_step)
    assert site.run("keys", "django") == [":1:a", ":1:b", ":1:c"]
    assert site.get("django", "a")["key"] == ":1:a"
    assert positions == [0, 1, 2, 1, 2] * 2


@pytest.mark.slow
def test_a_reader_that_has_left_causes_no_message_and_ends_the_scan(site, monkeypatch):
    monkeypatch.setattr(scans, "STEP_KEYS_MAX", 1)
    site.cache.set_many({"a": 1, "b": 1, "c": 1})
    with monkeypatch.context() as patch:
        patch.setattr(sys.stdout, "flush", Mock(side_effect=BrokenPipeError))
        assert cli.run(site.words("keys", "default")) == 1
    assert site.feature._scans._lists == {}
    assert site.run("keys", "default") == ["a", "a", "b", "c"]  # the first is of the broken run


@pytest.mark.slow
def test_any_key_of_the_cluster_serves_and_no_other(site, tmp_path):
    site.cache.set("menu", "soup")
    (secret,) = read_secrets(site.key_file)
    for role in (Role.ADMIN, Role.CLIENT):
        site.key_file = tmp_path / role.name
        write_secret(site.key_file, role_key(secret, role))
        assert site.run("keys", "default") == ["menu"]
    site.key_file = tmp_path / "other"
    assert "cannot read the key file" in site.fail("clear", "default", "--yes")
    write_secret(site.key_file, new_secret())
    assert "--secret-file" in site.fail("clear", "default", "--yes")
    assert site.cache.get("menu") == "soup"


@pytest.mark.wide
async def test_nothing_is_done_without_a_quorum(tmp_path, capsys):
    async with TypedNodes(tmp_path, Empty, 3) as nodes:
        node = nodes.running[0]
        await node.cache.set("menu", "soup")
        await nodes.stop(1)
        await nodes.stop(2)
        at = "--url", node.address, "--secret-file", str(tmp_path / "secret"), "--timeout=0.5"
        for verb, *rest in (["keys"], ["get", "menu"], ["delete", "menu"], ["clear", "--yes"]):
            assert await to_thread(cli.run, ["cache", verb, "default", *rest, *at]) == 3
            assert "rafthttp status" in capsys.readouterr().err
        assert await node.cache.get("menu", stale=True) == "soup"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("params", "options"),
    [({}, {}), ({"KEY_PREFIX": "shop:eu", "VERSION": 7}, {}), ({}, {"NAMESPACE": "site"})],
)
def test_a_lock_of_django_is_listed_and_released_by_its_name(site, capsysbinary, params, options):
    cache = site.django(options, **params)
    locks = [cache.lock("import", timeout=600), cache.lock("daily:import", timeout=600)]
    assert all(lock.acquire() for lock in locks)
    assert cli.run(["lock", *site.words("list", "imp", "--json")[1:]]) == 0
    assert json.loads(capsysbinary.readouterr().out)["name"] == locks[0].name
    assert cli.run(["lock", *site.words("release", "import", "--yes", "--force")[1:]]) == 0
    assert [lock.locked() for lock in locks] == [False, True]
    locks[1].release()


@pytest.mark.slow
@pytest.mark.filterwarnings("ignore:The 'use_signer' option:DeprecationWarning")
@pytest.mark.parametrize("namespace", ["sessions", "shop/sessions"])
@pytest.mark.parametrize("prefix", ["session:", "shop_", "shop:1:", ""])
@pytest.mark.parametrize("is_signed", [False, True])
def test_a_cookie_of_flask_ends_only_its_own_session(site, namespace, prefix, is_signed):
    from flask_session import Session

    app = Flask("shop")
    app.secret_key = "k" * 32
    app.config.update(
        SESSION_TYPE="cachelib",
        SESSION_CACHELIB=cachelib.Cache(
            app.secret_key, members=site.url, namespace=namespace, key_file=site.key_file
        ),
        SESSION_KEY_PREFIX=prefix,
        SESSION_USE_SIGNER=is_signed,
    )
    Session(app)
    rng = random.Random(f"{namespace} {prefix}")
    ids = [start + urlsafe_b64encode(rng.randbytes(30)).decode() for start in ("", "-h", "--")]
    app.session_interface._generate_sid = Mock(side_effect=chain(ids, repeat("unused")))
    app.add_url_rule("/login", "login", lambda: session.setdefault("user", "ada"))
    app.add_url_rule("/who", "who", lambda: session.get("user", "nobody"))
    browsers = [app.test_client() for _ in ids]
    for browser in browsers:
        browser.get("/login")
    for count, browser in enumerate(browsers, 1):
        cookie = browser.get_cookie("session").value
        assert site.run("keys", namespace, cookie) == [prefix + ids[count - 1]]
        site.run("delete", namespace, cookie)
        users = [other.get("/who").text for other in browsers]
        assert users == ["nobody"] * count + ["ada"] * (len(ids) - count)
