"""Gives many locks another ttl at once, as the renewals of Django's `cache.lock` do."""

from contextlib import ExitStack

from rafthttp import Client
from rafthttp.client.features.remote_claims import RemoteClaims

with Client(timeout=60) as client, ExitStack() as stack:
    fences = [stack.enter_context(client.lock(str(one), ttl=600)).fence for one in range(40)]
    no_fence = 1
    changes = [(fence, 900.0, 1) for fence in (no_fence, *fences)]
    background = client.internals.get_background()
    assert background.run(lambda sender: RemoteClaims(sender).renew_for(changes, 60)) == fences
