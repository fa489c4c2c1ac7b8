"""A log with the commands of `Venues`, and its checksums."""

from contextlib import nullcontext

from harness.archives.applications.copies import Copy
from harness.archives.applications.venues import Venues


def use(copy):
    for size in (3, 4200) * 6:  # enough entries for a second of the log's time, and so a sample
        copy.call(Venues.fill, size)
    copy.call(Venues.remind)
    copy.call(Venues.fill_other)
    copy.compare()


def open_data(_actions):
    return nullcontext(Opened())


class Opened:
    async def write(self):
        copy = Copy(Venues)
        copy.activate()
        use(copy)
        copy.store_log()

    async def read(self):
        return {"checksums": Copy(Venues).replay().sample_checksums()}

    async def finish(self):
        """Return the sizes of the fields after the activation."""
        copy = Copy(Venues).replay()
        copy.activate()
        state = copy.fsm.application
        return [[len(seats) for seats in state.venues.values()], len(state.notes), len(state.text)]
