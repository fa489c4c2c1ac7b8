"""Books an entry in the ledger of `examples/sqlite_service.py` for each argument, and crashes.

The argument `snapshot` takes one instead. The program prints the notes of all entries, and whether
its start has restored a snapshot.
"""

import asyncio
import json
import os
import sys
from unittest.mock import patch

from sqlite_service import Entry, book, ledger, node


async def main():
    with patch.object(ledger, "restore", wraps=ledger.restore) as restore:
        async with node:
            for word in sys.argv[1:]:
                if word == "snapshot":
                    await node.raft.snapshot()
                else:
                    await book([Entry(account="ann", cents=1, note=word)], idempotency_key=word)
            notes = [row["note"] for row in ledger.select("SELECT note FROM entries ORDER BY id")]
            print(json.dumps({"notes": notes, "restored": restore.called}), flush=True)
            os._exit(0)  # a clean stop would take a snapshot


asyncio.run(main())
