"""Makes many calls of each kind and size at once, and checks their answers.

Its argument is a word that no earlier run has used.
"""

import asyncio
import sys
import zlib
from unittest.mock import patch

from shop import Note, Shop

from rafthttp import AsyncClient

SIZES = (10, 20_000, 300_000)


async def use(client, key, size):
    text = key.ljust(size, "x")
    number = zlib.crc32(key.encode())
    assert (await client.call(Shop.remark, number, Note(text=text))).text == text
    assert (await client.call_once(key, Shop.remark, -number, Note(text=text))).text == text
    assert await client.call(Shop.find, -1) is None
    assert await client.call_stale(Shop.find, -1) is None
    await client.cache.set(key, text)
    assert await client.cache.get(key) == text
    await client.enqueue("task", text)


async def use_all(word):
    async with AsyncClient(timeout=60) as client:
        calls = [use(client, f"{word}/{size}/{copy}", size) for size in SIZES for copy in range(4)]
        await asyncio.gather(*calls)


asyncio.run(use_all(f"{sys.argv[1]}/nearby"))
with patch("rafthttp.client.nearby_member.make_socket_name", return_value="\0rafthttp-unused"):
    asyncio.run(use_all(f"{sys.argv[1]}/tcp"))
