"""The member counts the local reads of a program that ends right after them."""

import json
import sys

import pytest

from harness.pages import Terminal
from harness.waiting import wait_until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has local reads")

READER = """
import asyncio, gc, multiprocessing, os, sys, threading
from rafthttp import AsyncClient, Client
from rafthttp.features.cache.local import reader

URL = "rafthttp://127.0.0.1:8100"
way = sys.argv[1]
local_reads = []
find = reader.TableReader.find

def find_and_note(*arguments):
    if (records := find(*arguments)) is not None:
        local_reads.append(records)
    return records

reader.TableReader.find = find_and_note

def keys():
    hits = 0
    while len(local_reads) < 200:
        hits += 1
        yield "key"
    yield from ["absent"] * 50
    print(hits, flush=True)

def read(cache):
    cache.set("key", b"value")
    for key in keys():
        cache.get(key)

def open_cache(client):
    return client.cache.namespace(way, local_reads=True)

async def read_on_loop():
    async with AsyncClient(URL) as client:
        cache = open_cache(client)
        await cache.set("key", b"value")
        for key in keys():
            await cache.get(key)

def read_later():
    threading.main_thread().join()
    read(cache)

if way == "closed":
    with Client(URL) as client:
        read(open_cache(client))
    os._exit(0)
elif way == "async":
    asyncio.run(read_on_loop())
elif way == "collected":
    read(open_cache(Client(URL)))
    gc.collect()
elif way == "django":
    from django.conf import settings
    from django.core.cache import cache
    backend = {"BACKEND": "rafthttp.contrib.django.Cache", "LOCATION": URL}
    settings.configure(SECRET_KEY="of the shop", CACHES={"default": backend})
    read(cache)
else:
    cache = open_cache(Client(URL))
    if way == "open":
        read(cache)
    elif way == "thread":
        cache.set("key", b"value")
        threading.Thread(target=read_later).start()
    elif way == "child":
        multiprocessing.get_context("fork").Process(target=read, args=[cache]).start()
    elif way == "parent":
        read(cache)
        if os.fork():
            os.wait()
"""


def test_the_reads_of_a_program_count_once_however_it_ends(tmp_path):
    ways = ("closed", "async", "collected", "django", "open", "thread", "child", "parent")
    with Terminal(tmp_path) as terminal:
        (tmp_path / "reader.py").write_text(terminal.local(READER))
        terminal.start("rafthttp member --listen 127.0.0.1:8100 --members 127.0.0.1:8100")
        terminal.ready("127.0.0.1:8100")
        expected = {}
        for way in ways:
            hits = terminal.run(f"$ python -W ignore reader.py {way}")
            expected["django/other" if way == "django" else way] = (int(hits), 50)

        def has_counted_all():
            overview = json.loads(terminal.run("$ rafthttp status --json --url 127.0.0.1:8100"))
            listed = overview["cache"]["listed"]
            counted = {space["name"]: (space["hits"], space["misses"]) for space in listed}
            print(counted, expected)
            return counted == expected

        wait_until(has_counted_all, "all reads are counted")
