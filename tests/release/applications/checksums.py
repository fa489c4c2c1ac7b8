"""Applies a log to a copy of a state with many shapes, and prints the checksum of each entry.

`replay FILE` reads the log as far as this release can. `activate FILE` then adds the activation of
this release, and commands. `enqueue FILE` adds tasks before these commands.
"""

import json
import sys
from pathlib import Path

from harness.archives.applications.venues import Venues
from rafthttp import Log, ReplicaFailedError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.raft.types import LogType
from rafthttp.state.replica.comparison import StateDivider
from rafthttp.state.replica.fsm import TypedFSM


def main(action, path):
    file, fsm = Path(path), TypedFSM(Venues, ClusterState)
    log, checksums = [], []

    def apply(entry):
        log.append(entry.hex())
        fsm.apply(Log(len(log), 1, LogType.COMMAND, entry, appended_at_ns=len(log) * 10**10))
        checksums.append([fsm.history.checksum, fsm.history.results])

    def call(function, *args):
        apply(fsm.encode(function, args, {})[1])

    def use():
        for size in (3, 4200):
            call(Venues.fill, size)
        call(Venues.fill_other)
        divider = StateDivider(fsm.rules)
        while parts := divider.next_parts(fsm.rules):
            call(ClusterState.compare, parts)

    try:
        for entry in json.loads(file.read_text()) if file.exists() else ():
            apply(bytes.fromhex(entry))
    except ReplicaFailedError as error:
        checksums.append(str(error))
    if action == "activate":
        apply(fsm.activation())
    if action == "enqueue":
        call(Venues.remind)
    if action != "replay":
        use()
        file.write_text(json.dumps(log))
    print(json.dumps(checksums))


main(*sys.argv[1:])
