"""An answer may come from a process that was taken over. It must not run code at the caller."""

import sys
from types import ModuleType

import msgspec
import pytest

from rafthttp import CommandError
from rafthttp.state.cluster import ClusterState
from rafthttp.state.results import decode_result, encode_error


def trap(*arguments: object) -> None:
    pytest.fail(f"the answer ran code, with {arguments}")


def receive(name: str) -> None:
    method = ClusterState._define().methods["raft.renew"]
    module = ModuleType("traps")
    methods = {"__new__": trap, "__init__": trap, "field": property(trap, trap)}
    vars(module).update(__getattr__=trap, trap=trap, Error=type("Error", (KeyError,), methods))
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "traps", module)
        decode_result(method, msgspec.msgpack.encode([1, name, ["true"], {"field": 1}]))


@pytest.mark.parametrize(
    "name",
    [
        "os:system",
        "subprocess:Popen",
        "builtins:SystemExit",
        "traps:trap",
        "traps:Missing",
        "traps:Error.__init__",
        "this:Error",
        "rafthttp.raft.errors:NotLeaderError",
    ],
)
def test_any_other_name_than_a_loaded_exception_becomes_a_command_error(name: str) -> None:
    with pytest.raises(CommandError):
        receive(name)
    assert "this" not in sys.modules


def test_an_exception_is_rebuilt_without_the_code_of_its_class() -> None:
    with pytest.raises(KeyError) as raised:
        receive("traps:Error")
    assert vars(raised.value) == {"field": 1}


class Text(str):
    __slots__ = ()


@pytest.mark.parametrize(
    "error", [KeyError(1 << 64), KeyError("\ud800"), KeyError(Text("a")), CommandError("\ud800")]
)
def test_an_exception_that_cannot_be_encoded_arrives_as_text(error: Exception) -> None:
    with pytest.raises(CommandError):
        decode_result(ClusterState._define().methods["raft.renew"], encode_error(error))
