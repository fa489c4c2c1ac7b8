"""Applies a log to a copy of `tills.Till`, and prints what this release thinks of its code.

`follow FILE` reads the log. `lead FILE` then activates this program if the active one differs, as a
leader does, and adds a command. `record FILE` activates the application in any case, and leaves the
library's rules as they are.
"""

import json
import sys
from pathlib import Path

from tills import Till

from rafthttp import Log
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.types import LogType
from rafthttp.state.encoding.schema import descriptions_in, with_descriptions
from rafthttp.state.replica.active_rules import encode_activation
from rafthttp.state.replica.fsm import TypedFSM


def activate_application(rules):
    descriptions = descriptions_in(rules.active) | {"": rules.of[""].description()}
    descriptions[""].decimals = rules.of[""].decimals
    commands = [name for one in rules.of.values() for name in one.commands]
    return encode_activation(with_descriptions(rules.active, descriptions, commands))


def main(action, path):
    file, fsm = Path(path), TypedFSM(Till, ClusterState)
    log = []

    def apply(entry):
        log.append(entry.hex())
        fsm.apply(Log(len(log), 1, LogType.COMMAND, entry, appended_at_ns=len(log) * 10**10))

    for entry in json.loads(file.read_text()) if file.exists() else ():
        apply(bytes.fromhex(entry))
    differs = fsm.rules.of[""].differ
    if action == "record":
        apply(activate_application(fsm.rules))
    elif action == "lead" and differs:
        apply(fsm.activation())
    if action != "follow":
        apply(fsm.encode(Till.sell, (10,), {})[1])
        file.write_text(json.dumps(log))
    print(json.dumps({"total": fsm.application.total, "differs": differs, "source": fsm.source}))


main(*sys.argv[1:])
