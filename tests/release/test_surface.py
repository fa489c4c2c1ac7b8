"""All names, parameters, commands, flags, variables and routes of a release still exist."""

import json
import re
import shutil
from functools import cache

import httpx
import pytest

from harness.releases.clusters import KeyValueCluster
from harness.releases.library import (
    FIRST_WITH_BEAT,
    FIRST_WITH_CONVERTERS,
    FIRST_WITH_MARKS,
    FIRST_WITH_PAUSES,
    FIRST_WITH_QUEUES,
    FIRST_WITH_REVOCATIONS,
    LAST_WITH_FORMAT_1,
    LAST_WITH_FORMAT_2,
    Library,
    build,
)
from harness.releases.name_surface import lacking

pytestmark = [pytest.mark.slow, pytest.mark.process]

# A file of the release, a text in it, its replacement, and what users would miss then.
BREAKS = [
    ("__init__.pyi", "from rafthttp.state.lock_keeper", "# ", "gone: rafthttp.Lock"),
    ("node/node.py", "def linearizable(", "def wait(", "gone: rafthttp.Node.linearizable"),
    ("node/node.py", "self.applies_once:", "self.once:", "gone: rafthttp.Node.applies_once"),
    ("node/node.py", "ttl: float", "life: float", "rafthttp.Node.lock: ttl is gone"),
    ("node/node.py", "name: str, *,", "*, name: str,", "Node.lock: name has become KEYWORD_ONLY"),
    ("node/node.py", "self, after:", "self, new=0, after:", "Node.changes: after has moved"),
    ("node/node.py", "def leave(self,", "def leave(self, new,", "Node.leave: new is required now"),
    ("node/node.py", "to: str | None = None", "to: str", "_transfer: to is required now"),
    ("node/node.py", "def lock(", "async def lock(", "gone: rafthttp.Node.lock is not async"),
    ("state/changes.py", "    arguments:", "    given:", "gone: rafthttp.Change.arguments"),
    ("client/client.py", "key_file", "keys", "rafthttp.Client: key_file is gone"),
    ("state/jobs.py", "cron: str | None", "at: str | None", "rafthttp.Node.job(): cron is gone"),
    ("state/entry.py", "def random(", "def dice(", "gone: rafthttp.StateMachine.entry.random"),
    ("cli/app.py", "app.command()(recover)", "", "gone: rafthttp recover"),
    ("cli/options.py", '"--timeout"', '"--wait"', "gone: rafthttp kv get --timeout"),
    ("cli/backup.py", '"--stale"', '"--old"', "gone: rafthttp backup --stale"),
    ("cli/serve.py", '"RAFTHTTP_ALLOW"', '"X"', "gone: rafthttp serve reads RAFTHTTP_ALLOW"),
    ("cli/administrator.py", '"RAFTHTTP_URL"', '"X"', "gone: rafthttp status reads RAFTHTTP_URL"),
    ("node/settings.py", '"RAFTHTTP_TRUST"', '"X"', "gone: rafthttp.Node reads RAFTHTTP_TRUST"),
    ("client/settings.py", "CLIENT_KEY", "KEY", "Client reads RAFTHTTP_CLIENT_KEY_FILE"),
    ("admin/app.py", '"/metrics"', '"/figures"', "gone: admin_app serves GET /metrics"),
    ("kv/app.py", '"/sessions"', '"/session"', "POST /sessions: 404 instead of 201"),
]


@pytest.fixture(scope="module")
def surface(tmp_path_factory):
    """Returns the surface of a version, for the modules that are public in a release."""
    home = tmp_path_factory.mktemp("home")

    @cache
    def extract(library, release):
        module = "harness.releases.surface"
        return json.loads(library.run(library.environment(home), module, release.source.parent))

    return extract


def changed_routes(release, other, facts, directory):
    """Sends the same requests to `rafthttp serve` of both versions, and compares the statuses."""
    paths = {fact.split()[-1] for fact in facts if " serves " in fact}
    statuses = []
    for library in (release, other):
        (directory / library.name).mkdir()
        with KeyValueCluster(directory / library.name, 1) as cluster:
            cluster.start(library)
            with httpx.Client(base_url=f"http://{cluster.members[0]}", trust_env=False) as client:
                if library is release:
                    paths.update(client.get("/openapi.json").json()["paths"], ["/openapi.json"])
                statuses.append(
                    {
                        f"{method} {path}": client.request(method, path, timeout=60).status_code
                        for path in sorted(paths)
                        for method in ("PUT", "GET", "HEAD", "POST", "DELETE")
                    }
                )
    old, new = statuses
    assert old["GET /kv/{key}"] == 200
    return [
        f"{route}: {new[route]} instead of {status}"
        for route, status in old.items()
        if status not in (404, 405, new[route])
    ]


def test_all_that_a_release_offers_still_exists(release, today, surface, tmp_path):
    old = surface(release, release)
    assert lacking(old, surface(today, release)) == []
    assert changed_routes(release, today, old, tmp_path) == []


def test_the_surface_has_every_variable_that_the_code_of_a_release_names(release, surface):
    code = "".join(path.read_text("utf-8") for path in release.source.rglob("*.py"))
    named = set(re.findall(r"\bRAFTHTTP_[A-Z_]*[A-Z]\b", code))
    assert named == {fact.split()[-1] for fact in surface(release, release) if " reads " in fact}


def test_the_surface_has_the_cache_the_workers_and_the_adapters(surface):
    release = build(LAST_WITH_FORMAT_2)
    assert surface(release, release).keys() >= {
        "rafthttp.Node.wsgi",
        "rafthttp.Node reads RAFTHTTP_WORKERS",
        "rafthttp.cache.Cache.incr",
        "rafthttp.cache.AsyncCache.incr",
        "rafthttp.contrib.django.Cache.get_many",
        "rafthttp.contrib.limits.Storage.acquire_entry",
        "rafthttp.contrib.limits.AsyncStorage.acquire_entry",
        "rafthttp.kv.client.KVClient.put",
    }


def test_the_surface_has_tasks_broadcasts_and_local_reads(surface):
    release = build(FIRST_WITH_QUEUES)
    facts = surface(release, release)
    assert facts.keys() >= {
        "rafthttp.Node.task()",
        "rafthttp.StateMachine.enqueue",
        "rafthttp.Node.subscribe().index",
        "rafthttp.Client.subscribe().__next__",
        "rafthttp.Node.process.role",
        "rafthttp.contrib.cachelib.Cache",
        "rafthttp.contrib.channels.Layer",
        "rafthttp.contrib.django.Tasks.enqueue",
        "rafthttp.testing.fixtures.raft_in_memory",
        "rafthttp member --listen",
        "rafthttp queue revive --message",
    }
    assert ["local_reads", "KEYWORD_ONLY", False] in facts["rafthttp.cache.Cache.namespace"]


def test_the_surface_has_beat_holds_and_the_worker(surface):
    release = build(FIRST_WITH_BEAT)
    assert surface(release, release).keys() >= {
        "rafthttp.contrib.celery.Scheduler.tick",
        "rafthttp.contrib.celery.SchedulerMixin",
        "rafthttp.contrib.celery.Transport",
        "rafthttp.contrib.flask_caching.Cache",
        "rafthttp member --advertise",
        "rafthttp release hold --data-dir",
        "rafthttp reload",
        "rafthttp worker",
    }


def test_the_surface_has_state_machines_on_disk(surface):
    release = build(FIRST_WITH_REVOCATIONS)
    assert surface(release, release).keys() >= {
        "rafthttp.FSM.blocking",
        "rafthttp.raft.StoredPosition.store_position",
        "rafthttp member --log-format",
    }


def test_the_surface_has_marks_and_migrations(surface):
    release = build(FIRST_WITH_MARKS)
    assert surface(release, release).keys() >= {
        "rafthttp.Removed",
        "rafthttp.Renamed",
        "rafthttp.Was",
        "rafthttp.migration",
        "rafthttp.testing.open_backup",
        "rafthttp dump --raw",
    }


def test_the_surface_has_the_daemon_and_the_wait_for_a_release(surface):
    release = build(FIRST_WITH_CONVERTERS)
    assert surface(release, release).keys() >= {
        "rafthttp.Node.in_thread",
        "rafthttp.Node.error_response",
        "rafthttp release wait --timeout",
    }


def test_the_surface_has_the_pause(surface):
    release = build(FIRST_WITH_PAUSES)
    assert surface(release, release).keys() >= {
        "rafthttp.PausedError",
        "rafthttp release pause --timeout",
        "rafthttp release resume --url",
        "rafthttp snapshot --erase",
    }


def test_each_kind_of_incompatible_change_is_found(surface, tmp_path):
    release, broken = build(LAST_WITH_FORMAT_1), Library("broken", tmp_path / "src")
    shutil.copytree(release.source, broken.source)
    for name, text, replacement, _ in BREAKS:
        path = broken.source / "rafthttp" / name
        assert text in path.read_text("utf-8"), (name, text)
        path.write_text(path.read_text("utf-8").replace(text, replacement), "utf-8")
    old = surface(release, release)
    found = lacking(old, surface(broken, release)) + changed_routes(release, broken, old, tmp_path)
    missed = [text for *_, text in BREAKS if not any(one.endswith(text) for one in found)]
    assert missed == []
