"""A program with the first release's `KVClient`. It uses every method, and prints the results."""

import asyncio
import sys

from rafthttp.kv.client import KVClient, ServiceError
from rafthttp.kv.commands import CommandError, KeyInfo


async def main(url, token=None):
    async with KVClient([url], token=token, timeout=30.0, ssl=None, discover=True) as client:
        for key in ("a/1", "a/../é", "b"):
            await client.put(key, key.encode())
        await client.delete("b")
        print(await client.get("a/1"), await client.get("b", stale=False))
        print(await client.get("a/1", stale=True), await client.get_with_digest("a/1"))
        print(await client.get_with_digest("b", stale=True))
        print([(key, size) async for key, size in client.list("a/", stale=True)])
        print([(isinstance(info, KeyInfo), info.key, info[1]) async for info in client.list()])
        try:
            await client.put("", b"")
        except CommandError as error:
            print(error)
        try:
            await client.transfer("nobody")
        except ServiceError as error:
            print(error.status, error.outcome.value)
        status = await client.status()
        print(status["keys"])
        (other,) = {server["id"] for server in status["servers"]} - {status["leader"]["id"]}
        leader = await client.transfer(other)
        print(sorted(leader), leader["id"] == other)
    async with KVClient([leader["address"]], token=token) as client:
        print(await client.leave() == {"id": other, "left": True})


if __name__ == "__main__":
    asyncio.run(main(*sys.argv[1:]))
