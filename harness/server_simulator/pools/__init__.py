"""Simulate workers that have a pool and prefetch messages, as those of Celery and Django do.

The workers are a model (`worker`) on the real `Consumer`. They end and start again while their
member goes on. `work` sends their messages, and `ledger` checks what they get.

| name | rule |
|---|---|
| counted | A begun message comes back without counting only after a requested stop. |
| stopped | After a requested stop, no loss counts, even if the worker is killed. |
| timeout | A timeout counts as an attempt, and its message stays held while the task runs. |
| lost | Each accepted message runs to its end, or is reported as a dead letter. |
| reported | Each dead letter is reported at least once. |
| dead letters | A message that kills its workers makes no other a dead letter. |
| full | A full queue accepts the next step of a chain. |
| once | What a task sends becomes one message. |
| suspect | A message that has lost a worker is not prefetched, so only its runs count further. |
| busy | No slot stays free while a message waits that it could run, unless one must run alone. |
| starved | Each message ends, also behind refused ones and while all workers stay busy. |
| refusals | However many messages a worker cannot run, it gets only a few of them each second. |
"""

from harness.server_simulator.pools.work import Pools

__all__ = ["Pools"]
