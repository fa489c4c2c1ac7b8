"""The data of Django and Celery, in the member at `ADDRESS`. All functions block."""

from importlib import import_module

import django
from django.conf import settings

from harness.archives.applications.common import ADDRESS, PARTS
from harness.waiting import TIMEOUT_SECONDS

_CACHE = {"BACKEND": "rafthttp.contrib.django.Cache", "LOCATION": ADDRESS, "TIMEOUT": 3600}
_TASKS = {
    "BACKEND": "rafthttp.contrib.django.Tasks",
    "QUEUES": [],
    "LOCATION": ADDRESS,
    "OPTIONS": {"CALL_TIMEOUT": TIMEOUT_SECONDS},
}

settings.configure(
    SECRET_KEY="only for the archives",
    INSTALLED_APPS=["rafthttp.contrib.django"] if "tasks" in PARTS else [],
    CACHES={
        "default": _CACHE,
        "one": _CACHE | {"KEY_PREFIX": "one", "OPTIONS": {"SIZE_MAX": 100_000}},
        "two": _CACHE | {"KEY_PREFIX": "two", "OPTIONS": {"SIZE_MAX": 100_000}},
    },
    TASKS={"default": _TASKS},
    USE_TZ=True,
    LOGGING_CONFIG=None,
)
django.setup()

_NAMES = ["django_cache", *(["django_tasks", "celery_tasks"] if "tasks" in PARTS else [])]
_MODULES = {name: import_module(f"{__package__}.{name}") for name in _NAMES}


def write(half):
    for module in _MODULES.values():
        module.write(half)


def read():
    return {name: module.read() for name, module in _MODULES.items()}


def finish():
    return {name: module.finish() for name, module in _MODULES.items()}
