"""An answer may come from a process that was taken over. It must not run code at the caller."""

import sys
from types import ModuleType

import msgspec
import pytest

from rafthttp import CommandError
from rafthttp.features.cluster_state import ClusterState
from rafthttp.state.encoding.results import decode_result, encode_plain_error


def trap(*arguments: object) -> None:
    pytest.fail(f"the answer ran code, with {arguments}")


METHOD = ClusterState._define().methods["raft.renew"]
FORMS = {
    "format 1": lambda name: [1, name, ["true"], {"field": 1}],
    "format 2": lambda name: [
        4,
        {"": ".exception", "c": name, "v": ["true"], "k": ["field"], "i": [1]},
    ],
}


def receive(form: str, name: str) -> None:
    module = ModuleType("traps")
    methods = {"__new__": trap, "__init__": trap, "field": property(trap, trap)}
    vars(module).update(__getattr__=trap, trap=trap, Error=type("Error", (KeyError,), methods))
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(sys.modules, "traps", module)
        decode_result(METHOD, METHOD.table, msgspec.msgpack.encode(FORMS[form](name)))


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
@pytest.mark.parametrize("form", FORMS)
def test_any_other_name_than_a_loaded_exception_becomes_a_command_error(
    form: str, name: str
) -> None:
    with pytest.raises(CommandError):
        receive(form, name)
    assert "this" not in sys.modules


@pytest.mark.parametrize("form", FORMS)
def test_an_exception_is_rebuilt_without_the_code_of_its_class(form: str) -> None:
    with pytest.raises(KeyError) as raised:
        receive(form, "traps:Error")
    assert vars(raised.value) == {"field": 1}


class Text(str):
    __slots__ = ()


@pytest.mark.parametrize(
    "error", [KeyError(1 << 64), KeyError("\ud800"), KeyError(Text("a")), CommandError("\ud800")]
)
def test_an_exception_that_format_1_cannot_encode_arrives_as_text(error: Exception) -> None:
    with pytest.raises(CommandError):
        decode_result(METHOD, METHOD.table, encode_plain_error(error))
