"""The page of limits, and the limits that end other pages, have the figures of the code."""

import inspect
import re

import pytest

from harness.releases.library import ROOT
from rafthttp import Config, migration
from rafthttp.contrib.celery import request, settings
from rafthttp.contrib.channels import layer
from rafthttp.contrib.django import tasks_backend
from rafthttp.features.cache import feature, samples
from rafthttp.features.cache import records as cache
from rafthttp.features.cache.local import table
from rafthttp.features.jobs import job, jobs
from rafthttp.features.locks import claims
from rafthttp.features.queues import last_runs, revocations, ring
from rafthttp.features.queues import records as queues
from rafthttp.kv import model
from rafthttp.member.forwarding.format import ANSWER_SIZE_BYTES_MAX
from rafthttp.member.releases.migration_backups import BACKUPS_MAX
from rafthttp.raft.runtime.snapshots import undo
from rafthttp.raft.storage.shrink import MOVED_BY_ERASURE_BYTES_MAX
from rafthttp.state.expiring import TTL_SECONDS_MAX
from rafthttp.state.sessions import table as sessions
from rafthttp.state.values import packing

MIB = 1 << 20
UNITS = {"": 1, " broadcasts": 1, " s": 1, " years": 365 * 86400, " KiB": 1 << 10, " MiB": MIB}
CONFIG = Config("n1")
MIGRATION_SECONDS = inspect.signature(migration).parameters["timeout"].default

TABLES = {
    "reference/limits": {
        "a command": CONFIG.entry_size_bytes_max,
        "commands under way": CONFIG.pending_applies_max,
        "size of commands under way": CONFIG.pending_bytes_max,
        "levels of nesting in an argument": packing.ARGUMENT_DEPTH_MAX,
        "levels of nesting in a result": packing.DEPTH_MAX,
        "levels of nesting in a field": packing.DEPTH_MAX,
        "a result that a member sends to a web worker or a client": ANSWER_SIZE_BYTES_MAX,
        "clients' sessions, with their results": sessions.SESSIONS_SIZE_BYTES_MAX,
        "time of a migration in its trial": MIGRATION_SECONDS,
        "backups from before migrations, on each member": BACKUPS_MAX,
        "the backup of a state on disk before its first snapshot": undo._SAVED_SIZE_BYTES_MAX,
        "a key of the key-value service": model.KEY_SIZE_BYTES_MAX,
        "the log that a leader keeps for a member that catches up": CONFIG.catch_up_bytes_max,
    },
    "features/tasks": {
        "due messages of one queue": queues.SIZE_BYTES_DEFAULT,
        "delayed messages of one queue": queues.SIZE_BYTES_DEFAULT,
        "dead letters of one `@node.task`": queues.SIZE_BYTES_DEFAULT,
        "due messages of all queues": queues.TOTAL_BYTES_DEFAULT,
        "delayed messages of all queues": queues.TOTAL_BYTES_DEFAULT,
        "dead letters of every `@node.task` together": queues.TOTAL_BYTES_DEFAULT,
        "other dead letters, as of Celery and Django": queues.DEAD_MAX,
        "size of all other dead letters": queues.DEAD_BYTES_MAX,
        "queues": queues.QUEUES_MAX,
        "a message": queues.BODY_SIZE_BYTES_MAX,
        "a priority, above or below zero": queues.PRIORITY_MAX,
        "the delay of a message": TTL_SECONDS_MAX,
    },
    "features/broadcasts": {
        "a broadcast": queues.BODY_SIZE_BYTES_MAX,
        "the history": ring.BROADCASTS_MAX,
        "size of the history": ring.SIZE_BYTES_MAX,
    },
    "redis/cache": {
        "one namespace": cache.SIZE_BYTES_DEFAULT,
        "namespaces with keys": cache.NAMESPACES_MAX,
        "a value": cache.VALUE_SIZE_BYTES_MAX,
        "characters of a key": cache.KEY_LENGTH_MAX,
        "keys in one call": cache.KEYS_MAX,
        "size of one call": cache.OPERATION_SIZE_BYTES_MAX,
        "size of one call's answer": feature._ANSWER_SIZE_BYTES_MAX,
        "the shared memory for local reads": table.SIZE_BYTES,
        "keys in one local read": table.READ_KEYS_MAX,
        "size of one local read": table.RECORD_BYTES_MAX,
        "keys that a member marks as recently read, per second": samples.SAMPLE_KEYS_MAX,
    },
    "redis/celery": {
        "a result": cache.VALUE_SIZE_BYTES_MAX,
        "all results": cache.SIZE_BYTES_DEFAULT,
        "unfinished chords": settings.CHORDS_SIZE_BYTES_DEFAULT,
        "replies of `rpc://` in all queues": queues.TOTAL_BYTES_DEFAULT,
        "ids of revoked tasks": revocations.RECENT_MAX,
        "entries of beat": last_runs.ENTRIES_MAX,
        "characters of a string in an event": request._EVENT_TEXT_LENGTH_MAX,
    },
    "redis/django-tasks": {
        "a task": tasks_backend._MESSAGE_SIZE_BYTES_MAX,
        "a result": cache.VALUE_SIZE_BYTES_MAX,
        "all results": cache.SIZE_BYTES_DEFAULT,
    },
}

SENTENCES = [
    ("features/locks", "{} holders and waiters", claims.CLAIMS_MAX),
    ("features/locks", "up to {} holders", claims.FENCES_MAX),
    ("features/locks", "{} characters", claims.NAME_LENGTH_MAX),
    ("features/jobs", "{} jobs", jobs.JOBS_MAX),
    ("features/jobs", "{} characters", job.NAME_LENGTH_MAX),
    ("features/tasks", "{} bytes of overhead", queues.MESSAGE_COST_BYTES),
    ("operate/erase", "{} MiB of entries", MOVED_BY_ERASURE_BYTES_MAX / MIB),
    ("redis/cache", "{} bytes of overhead", cache.KEY_COST_BYTES),
    ("redis/channels", "{} MiB", layer._MESSAGE_BYTES_MAX / MIB),
    ("redis/moving", "{} MiB", cache.VALUE_SIZE_BYTES_MAX / MIB),
]


def read(page):
    return (ROOT / f"docs/{page}.md").read_text("utf-8")


@pytest.mark.parametrize("page", TABLES)
def test_each_row_has_the_limit_of_the_code(page):
    tables = "".join(re.findall(r"(?m)^\| what \| limit \|.*\n((?:\|.*\n)+)", read(page)))
    rows = re.findall(r"(?m)^\| ([^|]+) \| ([\d,.]+)([^|]*) \|", tables)
    shown = {name: float(number.replace(",", "")) * UNITS[unit] for name, number, unit in rows}
    assert shown == TABLES[page]


@pytest.mark.parametrize(("page", "phrase", "number"), SENTENCES)
def test_a_sentence_has_the_limit_of_the_code(page, phrase, number):
    assert " " + phrase.format(f"{number:,g}") in read(page)
