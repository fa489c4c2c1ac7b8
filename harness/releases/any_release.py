"""Internal names for programs that run with this release and with earlier ones."""

from typing import Any

from rafthttp import StateMachine

_library_state: tuple[type[StateMachine], ...] = ()
try:
    from rafthttp.features.cluster_state import ClusterState
    from rafthttp.state.replica.fsm import TypedFSM

    _library_state = (ClusterState,)
except ImportError:  # up to 0.6, `TypedFSM` chooses that class itself
    try:
        from rafthttp.state.replica.fsm import TypedFSM
    except ImportError:  # 0.2
        from rafthttp.state.typed_fsm import TypedFSM


def make_copy(application: type[StateMachine]) -> Any:
    """Return a `TypedFSM` with the state of an application and that of the library."""
    return TypedFSM(application, *_library_state)
