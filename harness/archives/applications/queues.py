"""Look into the queues. `ask` is an async function that makes one of their calls."""

from harness.archives.applications.common import eventually
from rafthttp.features.queues import calls

_FIGURES = ("waiting", "delayed", "held", "dead")
_OF_MESSAGES = ("number", "state", "priority", "attempts", "losses", "error")


async def read_queues(ask):
    """Return the figures, messages and dead letters of each queue that has any."""
    found = {}
    for stats in await ask(calls.read_stats(None)):
        figures = {name: getattr(stats, name) for name in _FIGURES}
        if any(figures.values()):
            messages = [
                {name: getattr(message, name) for name in _OF_MESSAGES}
                | {"body": message.body.decode("latin-1")}
                for is_dead in (False, True)
                for message in await ask(calls.peek(stats.name, dead=is_dead, count=100))
            ]
            messages.sort(key=lambda message: message["number"])
            found[stats.name] = figures | {"messages": messages}
    return found


async def wait_for_queue(ask, name, **expected):
    async def has_figures():
        found = await ask(calls.read_stats(name))
        return found and {field: getattr(found[0], field) for field in expected} == expected

    await eventually(has_figures, f"{name} has {expected}")


async def revive(ask, name):
    await ask(calls.revive(name))
