"""Each method of `ClusterState` has one definition, so a reader need not search its bases."""

from collections import defaultdict

from rafthttp import command
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.builtin.feature_state import FeatureState
from rafthttp.state.expiring import Expiring

INTERFACES = (FeatureState, Expiring)
HOOKS = {name for interface in INTERFACES for name in vars(interface)}


def list_definitions(machine):
    """Return the definitions of each method and property, in the order of the look-up."""
    definitions = defaultdict(list)
    for base in machine.__mro__:
        if base not in INTERFACES:
            for name, value in vars(base).items():
                if hasattr(value, "__get__") and not name.startswith("__"):
                    definitions[name].append(value)
    return definitions


def find_overrides(machine):
    """Return the names that have several definitions, and are no hooks."""
    definitions = list_definitions(machine)
    return {name for name in definitions.keys() - HOOKS if len(definitions[name]) > 1}


def find_hidden_hooks(machine):
    """Return the hooks that several features override, unless each of them calls `super()`."""
    return {
        name
        for name, overrides in list_definitions(machine).items()
        if name in HOOKS and len(overrides) > 1
        if not all("super" in override.__code__.co_names for override in overrides)
    }


def test_the_parts_of_the_state_override_only_hooks():
    class Planted(ClusterState):
        def _dispatch_queues(self, names): ...

        @property
        def _has_side_lanes(self): ...

        @command
        def trim_cache(self, least_ns: int) -> None: ...

        def after_drain(self): ...

    assert find_overrides(ClusterState) == set()
    assert find_overrides(Planted) == {"_dispatch_queues", "_has_side_lanes", "trim_cache"}


def test_no_feature_hides_the_hook_of_another():
    class Planted(ClusterState):
        def after_drain(self): ...

        def wake_all(self):
            super().wake_all()

    assert find_hidden_hooks(ClusterState) == set()
    assert find_hidden_hooks(Planted) == {"after_drain"}
