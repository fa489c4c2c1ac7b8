"""The page of limits has the figures of the code."""

import inspect
import re

from harness.releases.library import ROOT
from rafthttp import Config, migration
from rafthttp.contrib.celery import settings
from rafthttp.contrib.channels import layer
from rafthttp.contrib.django import tasks_backend
from rafthttp.features.cache import feature, samples
from rafthttp.features.cache import records as cache
from rafthttp.features.cache.local import table
from rafthttp.features.jobs import job, jobs, task_settings
from rafthttp.features.locks import claims
from rafthttp.features.queues import last_runs, revocations, ring
from rafthttp.features.queues import records as queues
from rafthttp.kv import model
from rafthttp.member.forwarding.format import ANSWER_SIZE_BYTES_MAX
from rafthttp.member.releases.migration_backups import BACKUPS_MAX
from rafthttp.raft.runtime.snapshots import undo
from rafthttp.raft.storage.shrink import MOVED_BY_ERASURE_BYTES_MAX
from rafthttp.state.expiring import TTL_SECONDS_MAX
from rafthttp.state.sessions import answers
from rafthttp.state.sessions import table as sessions
from rafthttp.state.values import packing

TEXT = (ROOT / "docs/reference/limits.md").read_text("utf-8")
UNITS = {" years": 365 * 86400, "": 1, " s": 1, " KiB": 1 << 10, " MiB": 1 << 20}


def test_each_row_has_the_limit_of_the_code():
    rows = re.findall(r"(?m)^\| ([^|]+) \| ([\d,.]+)([^|]*) \|", TEXT.partition("## Memory")[0])
    shown = {name: float(number.replace(",", "")) * UNITS[unit] for name, number, unit in rows}
    config = Config("n1")
    migration_timeout = inspect.signature(migration).parameters["timeout"]
    assert shown == {
        "one namespace": cache.SIZE_BYTES_DEFAULT,
        "Celery's results": cache.SIZE_BYTES_DEFAULT,
        "results of Django's tasks": cache.SIZE_BYTES_DEFAULT,
        "unfinished chords": settings.CHORDS_SIZE_BYTES_DEFAULT,
        "namespaces with keys": cache.NAMESPACES_MAX,
        "a value or a task's result": cache.VALUE_SIZE_BYTES_MAX,
        "characters of a key": cache.KEY_LENGTH_MAX,
        "keys in one call": cache.KEYS_MAX,
        "size of one call": cache.OPERATION_SIZE_BYTES_MAX,
        "size of one call's answer": feature._ANSWER_SIZE_BYTES_MAX,
        "the table for local reads": table.SIZE_BYTES,
        "keys in one local read": table.READ_KEYS_MAX,
        "size of one local read": table.RECORD_BYTES_MAX,
        "keys that a member marks as recently read, per second": samples.SAMPLE_KEYS_MAX,
        "due messages of one queue": queues.SIZE_BYTES_DEFAULT,
        "delayed messages of one queue": queues.SIZE_BYTES_DEFAULT,
        "due messages of all queues": queues.TOTAL_BYTES_DEFAULT,
        "delayed messages of all queues": queues.TOTAL_BYTES_DEFAULT,
        "replies of `rpc://` in all queues": queues.TOTAL_BYTES_DEFAULT,
        "queues": queues.QUEUES_MAX,
        "a message or broadcast": queues.BODY_SIZE_BYTES_MAX,
        "a task of Django": tasks_backend._MESSAGE_SIZE_BYTES_MAX,
        "a message of Channels": layer._MESSAGE_BYTES_MAX,
        "a priority, above or below zero": queues.PRIORITY_MAX,
        "the delay of a message": TTL_SECONDS_MAX,
        "dead letters of one `@node.task`": queues.SIZE_BYTES_DEFAULT,
        "dead letters of every `@node.task` together": queues.TOTAL_BYTES_DEFAULT,
        "other dead letters": queues.DEAD_MAX,
        "size of all other dead letters": queues.DEAD_BYTES_MAX,
        "recent broadcasts": ring.BROADCASTS_MAX,
        "size of recent broadcasts": ring.SIZE_BYTES_MAX,
        "ids of revoked tasks": revocations.RECENT_MAX,
        "entries of Celery beat": last_runs.ENTRIES_MAX,
        "time for a running `@node.task` when its process stops": task_settings.STOP_SECONDS,
        "a command": config.entry_size_bytes_max,
        "commands under way": config.pending_applies_max,
        "size of commands under way": config.pending_bytes_max,
        "levels of nesting in an argument": packing.ARGUMENT_DEPTH_MAX,
        "levels of nesting in a field or result": packing.DEPTH_MAX,
        "a result that a member sends to a web worker": ANSWER_SIZE_BYTES_MAX,
        "a result that is kept for a retry": answers.ANSWER_SIZE_BYTES_MAX,
        "keys of `call_once`, with their results": sessions.KEYS_SIZE_BYTES_MAX,
        "clients' sessions, with their results": sessions.SESSIONS_SIZE_BYTES_MAX,
        "time of a migration in its trial": migration_timeout.default,
        "backups from before migrations, on each member": BACKUPS_MAX,
        "holders and waiters of locks": claims.CLAIMS_MAX,
        "characters of a lock's name": claims.NAME_LENGTH_MAX,
        "jobs of a node": jobs.JOBS_MAX,
        "characters of a job's name": job.NAME_LENGTH_MAX,
        "a state on disk that is saved before a first snapshot arrives": undo._SAVED_SIZE_BYTES_MAX,
        "a key of the key-value service": model.KEY_SIZE_BYTES_MAX,
        "the log that a leader keeps for a member that catches up": config.catch_up_bytes_max,
        "the entries that are written while a member erases": MOVED_BY_ERASURE_BYTES_MAX,
    }


def test_keys_and_messages_count_as_the_page_says():
    assert f"that of its value, and {cache.KEY_COST_BYTES} bytes" in TEXT
    assert f"its size and {queues.MESSAGE_COST_BYTES} bytes" in TEXT
