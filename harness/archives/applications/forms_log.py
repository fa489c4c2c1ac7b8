"""A log with the commands of `Depot`, and its checksums."""

from contextlib import nullcontext

from harness.archives.applications.common import describe
from harness.archives.applications.copies import Copy
from harness.archives.applications.depot import Depot, list_calls


def open_data(_actions):
    return nullcontext(Opened())


class Opened:
    async def write(self):
        copy = Copy(Depot)
        copy.activate()
        for call in (*list_calls(1), (Depot.list_prices,), (Depot.fail,)):
            copy.call(*call)
        for what in ("item", "frozen", "sentinel", "nothing"):
            copy.call(Depot.make, what)
            copy.compare()
        copy.store_log()

    async def read(self):
        return {"checksums": Copy(Depot).replay().sample_checksums()}

    async def finish(self):
        """Return the fields after the activation."""
        copy = Copy(Depot).replay()
        copy.activate()
        return {name: describe(value) for name, value in vars(copy.fsm.application).items()}
