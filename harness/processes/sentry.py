"""Run a program beside Sentry's SDK, which patches libraries for good and so needs a process."""

import json
import os
import sys

from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

_PRELUDE = """
import functools, json, sys, sentry_sdk

events = []
traced = []

class InMemory(sentry_sdk.Transport):
    def capture_envelope(self, envelope):
        for item in envelope.items:
            if item.type == "event":
                events.append(item.get_event())
            elif item.type == "transaction":
                traced.append(item.get_transaction_event()["transaction"])
            elif item.type == "span":
                traced.extend(span["name"] for span in json.loads(item.get_bytes())["items"])

sentry_sdk.init = functools.partial(
    sentry_sdk.init, "http://key@127.0.0.1/1", transport=InMemory, release="1",
    auto_enabling_integrations=False,
)
"""


def run_beside_sentry(program, directory, *arguments):
    """Return the variable `result` of a program, which calls `sentry_sdk.init` without a DSN.

    The program finds Sentry's error events in `events`, and the names of its spans in `traced`.
    """
    ended = Program.run(
        [sys.executable, "-c", f"{_PRELUDE}\n{program}\nprint(json.dumps(result))", *arguments],
        cwd=directory,
        env=os.environ | {"XDG_STATE_HOME": str(directory)},
        capture_output=True,
        text=True,
        timeout=TIMEOUT_SECONDS,
    )
    assert ended.returncode == 0, ended.stderr
    return json.loads(ended.stdout)
