"""The key-value service."""

from contextlib import asynccontextmanager

import httpx

from harness.archives.applications.common import (
    ADDRESS,
    DATA,
    Operated,
    restore_if_lost,
    running_command,
)
from harness.waiting import TIMEOUT_SECONDS

COUNT = 25


@asynccontextmanager
async def open_data(_actions):
    await restore_if_lost("--id", "n1")
    flags = ("--id", "n1", "--listen", ADDRESS, "--data-dir", DATA, "--trailing-logs", "0")
    async with (
        running_command("serve", *flags, probe="/kv"),
        httpx.AsyncClient(base_url=f"http://{ADDRESS}", timeout=TIMEOUT_SECONDS) as http,
    ):
        yield Opened(http)


class Opened(Operated):
    def __init__(self, http):
        self.http = http

    async def send(self, method, path, **options):
        return (await self.http.request(method, path, **options)).raise_for_status()

    async def create(self, number):
        """Create a key, which fails if that is applied twice. Delete every third key again."""
        value = b"\x00\xff%d" % number * (33_334 if number == 2 else number)
        headers = {"Idempotency-Key": f'"put-{number}"', "If-None-Match": "*"}
        put = await self.send("PUT", f"/kv/größe/{number}", content=value, headers=headers)
        if number % 3 == 2:
            headers = {"Idempotency-Key": f'"delete-{number}"', "If-Match": "*"}
            await self.send("DELETE", f"/kv/größe/{number - 1}", headers=headers)
        return put.headers["ETag"]

    async def write(self, half, numbers):
        for number in numbers:
            await self.create(number)
        await self.send("PUT", f"/kv/{half}/expiring?ttl=5h", content=b"soon")
        await self.send("PUT", f"/kv/{half}/expired?ttl=0.001", content=b"gone")

    async def write_first(self):
        await self.write("first", range(20))

    async def write_second(self):
        await self.write("second", range(20, COUNT))

    async def list_keys(self):
        return [one["key"] for one in (await self.send("GET", "/kv")).json()["keys"]]

    async def read(self):
        repeated = [await self.create(number) for number in range(COUNT)]
        keys = {}
        for key in await self.list_keys():
            if not key.startswith("added/"):
                response = await self.send("GET", f"/kv/{key}")
                seconds = response.headers.get("Expires-In")
                hours = seconds and round(float(seconds) / 3600)
                keys[key] = [response.content.hex(), response.headers["ETag"], hours]
        return {"repeated calls": repeated, "keys": keys}

    async def add(self):
        count = sum(key.startswith("added/") for key in await self.list_keys()) + 1
        await self.send("PUT", f"/kv/added/{count}", content=b"")
        return count

    async def finish(self):
        """Change a key on the condition that it still has its `ETag`."""
        headers = {"If-Match": await self.create(0)}
        await self.send("PUT", "/kv/größe/0", content=b"changed", headers=headers)
        return (await self.send("GET", "/kv/größe/0")).text
