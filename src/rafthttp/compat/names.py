"""The names and modules of the first release that have moved or are gone."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from importlib import import_module
from importlib.abc import Loader
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Final

from rafthttp.deprecation import deprecated
from rafthttp.raft.errors import CommandError

_MOVED: Final = {
    "rafthttp.http": """
        Authorize ChangeRequest Dial ForwardRequest ForwardResponse Handler HeadersFactory Layer
        Listener PeerInfo Principal Purpose Refusal allow_cidrs allow_everybody allow_loopback
        bearer_token change_membership client_certificate dial_tcp dial_tls handle_change_requests
        raft_protocol require_all token_headers""",
    "rafthttp.raft": """
        IS_COMPILED Applied ConfigurationStore DiscardSnapshotStore FailedHeartbeatObservation
        FileSnapshotStore ForwardError Index InmemNetwork InmemTransport LatestConfiguration
        LeaderObservation LeadershipLostError LogBatch LogPosition LogStore LogType LogWrite
        MemorySnapshotStore MemoryStore NetworkTransport Observation Observer PeerObservation
        PeerProgress Raft RaftState Recovered ReloadableConfig ResumedHeartbeatObservation
        ServerAddressProvider SnapshotMeta SnapshotSink SnapshotStore SqliteStore Stream StreamLayer
        StreamReceiver TCPStreamLayer Term Transport WireLimits bootstrap_cluster get_configuration
        has_existing_state read_config_json""",
    "rafthttp.raft.errors": """
        AbortedByRestoreError CantBootstrapError CantRecoverError ConfigurationChangeError
        CorruptLogError CorruptSnapshotError DataDirectoryError DifferentLeaderError
        FrameTooLargeError HandshakeError HttpError LeadershipTransferError
        NothingNewToSnapshotError PeerUnreachableError ProtocolError RemoteError RequestRefusedError
        SessionFormatError SnapshotError StorageFailedError StoragePoisonedError TransportError
        UnknownLeaderError""",
}
"""Names that `rafthttp` offered, by the module that offers them today."""

_HOME: Final = {name: module for module, names in _MOVED.items() for name in names.split()}

_NO_STABLE_STORE: Final = "and leave out stable_store"

_ADAPTED: Final = {
    "Autopilot": ("parts", "a Node runs one itself; pass it autopilot=AutopilotConfig(...)"),
    "StableStore": ("server", "write `from rafthttp.raft import LogStore`, which has get and set"),
    "bootstrap_cluster": ("server", _NO_STABLE_STORE),
    "get_configuration": ("server", _NO_STABLE_STORE),
    "has_existing_state": ("server", _NO_STABLE_STORE),
    "LogWrite": ("server", "and values in place of stable"),
    "Layer": ("parts", "and readmit in place of release"),
    "Listener": ("parts", "which sets its limits itself"),
    "Transport": ("transports", "whose identify and probe take a Server"),
    "NetworkTransport": ("transports", "whose identify and probe take a Server"),
    "InmemTransport": ("transports", "whose identify and probe take a Server"),
}
"""Names that differ from today's: their module in this package, and more advice."""

_MODULES: Final = {
    "rafthttp.autopilot": "Autopilot AutopilotConfig",
    "rafthttp.health": "ClusterHealth ServerHealth",
    "rafthttp.http.aiohttp": "AiohttpEndpoint setup",
    "rafthttp.http.listener": "Listener",
    "rafthttp.http.uvicorn": "raft_protocol",
    "rafthttp.node": "Node",
    "rafthttp.sessions": "",
    "rafthttp.sessions.client": "ClientSession",
    "rafthttp.sessions.envelope": "SessionRequest",
    "rafthttp.sessions.fsm": "SessionFSM",
    "rafthttp.testing.sim": "Faults",
    "rafthttp.testing.simulating": "simulate",
}
"""Modules that no longer have these public names. Most have no file any more."""

_NEW_MODULE: Final = {
    "rafthttp.http.aiohttp": "rafthttp.http.servers.aiohttp",
    "rafthttp.testing.simulating": "rafthttp.testing",
}

_TEST_TOOLS: Final = {
    "Faults": "`simulate` chooses the restarts and snapshots itself",
    "Recorder": "pass Cluster a state machine of your own",
    "Store": "write `from rafthttp.raft import LogStore`",
    "until": "wait with Cluster.leader or Cluster.converged",
    "in_loop": "call asyncio.run in the test",
}

_IN_THE_REPOSITORY: Final = {
    "sim": "simulator",
    "driversim": "server_simulator",
    "nemesis": "chaos",
    "invariants": "invariants",
    "linearizability": "histories/linearizability.py",
    "shrink": "runs/shrink.py",
    "mutants": "mutants",
    "powerloss": "faults/power_loss.py",
    "storage": "faults/faulty_store.py",
    "nodes": "servers",
    "ports": "servers",
}
"""Modules of `rafthttp.testing` that the wheel does not have, and their place in `harness`."""


def find_name(module: str, name: str) -> object:
    """Return what the first release had under this name, and warn.

    Raises:
        AttributeError: it had no such name in this module.
        ImportError: the name belongs to the project's own simulators.
    """
    old, listed = f"{module}.{name}", name in _MODULES.get(module, "").split()
    if name in _TEST_TOOLS and (listed or module == "rafthttp.testing.cluster"):
        deprecated(old, _TEST_TOOLS[name])
        from rafthttp.compat import testing

        return getattr(testing, name)
    if module == "rafthttp.testing.sim" and not name.startswith("_"):
        raise _not_in_the_wheel(old, "harness/simulator")
    if module == "rafthttp" and name == "RemoteApplyError":
        deprecated(old, "write `from rafthttp import CommandError`")
        return CommandError
    if not listed and not (module == "rafthttp" and (name in _HOME or name in _ADAPTED)):
        raise AttributeError(f"module {module!r} has no attribute {name!r}")
    home = _NEW_MODULE.get(module) or _HOME.get(name, "rafthttp")
    advice = f"write `from {home} import {name}`"
    if name in _ADAPTED:
        adapter, more = _ADAPTED[name]
        home, advice = f"rafthttp.compat.{adapter}", f"{advice}, {more}" if name in _HOME else more
    deprecated(old, advice)
    # The tables name the modules, so that one old name loads nothing that only others need.
    return getattr(import_module(home), name)


def find_module(name: str) -> ModuleSpec | None:
    """Return a module of the first release that has no file today, or None for any other name.

    Raises:
        ImportError: it is one of the project's own simulators.
    """
    if name in _MODULES:
        is_package = name in ("rafthttp.sessions", "rafthttp.testing.sim")
        return ModuleSpec(name, _OldModuleLoader(), is_package=is_package)
    package, _, module = name.removeprefix("rafthttp.").partition(".")
    module = module.partition(".")[0]
    if package == "testing" and module == "fuzzing":
        raise _not_in_the_wheel(name, "fuzz")
    if package == "testing" and module in _IN_THE_REPOSITORY:
        raise _not_in_the_wheel(name, f"harness/{_IN_THE_REPOSITORY[module]}")
    return None


class _OldModuleLoader(Loader):
    def exec_module(self, module: ModuleType) -> None:
        find: Callable[[str], object] = partial(find_name, module.__name__)
        vars(module).update(__getattr__=find, __all__=_MODULES[module.__name__].split())


def _not_in_the_wheel(name: str, place: str) -> ImportError:
    return ImportError(
        f"{name} belongs to the tests of raft-http itself, and is now in `{place}` of its"
        " repository. For your own tests, rafthttp.testing has simulate, Cluster and TestCluster"
    )
