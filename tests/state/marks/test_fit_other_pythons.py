"""Today's code fits what raft-http 0.13 has recorded under an earlier Python.

The checksums here are those that 0.13 really wrote: for the gate under Python 3.11.7, and for the
shop under Python 3.14.
"""

from ipaddress import IPv6Address, IPv6Interface, IPv6Network
from typing import Annotated

import pydantic
import pytest

from harness.state.format1_writer import encode_call
from harness.state.typed_members import Member, Members
from rafthttp import Log, StateMachine, Was, command
from rafthttp.raft.types import LogType
from rafthttp.state.encoding.fingerprints import take_fingerprints
from rafthttp.state.encoding.schema import FORMAT_2, schemas_in
from rafthttp.state.replica.active_rules import ACTIVATION_HEAD, encode_activation

MAPPED = IPv6Address("::ffff:1.2.3.4")
MAPPED_IN_HEX = 853708162


class Rule(pydantic.BaseModel):
    network: IPv6Network = IPv6Network("::ffff:1.2.3.0/120")


class Gate(StateMachine):
    proxy: IPv6Address = MAPPED
    routes: dict[IPv6Address, list[IPv6Interface]] = {  # noqa: RUF012 - a field
        MAPPED: [IPv6Interface("::ffff:0.0.0.1/112")]
    }
    count: int = 0

    @command
    def allow(self, rule: Rule, address: IPv6Address = MAPPED) -> int:
        self.count += 1
        return self.count


def first[T: int](items: list[T]) -> T:
    return items[0]


class Shop(StateMachine):
    last: int = 0

    @command
    def note(self, counts: list[int]) -> int:
        self.last = first(counts)
        return self.last


FIRST_CHECKSUM = "f9ee228a13069b39"
FIRST_OUTLINE = ["74c33d8c6886cab3", ["items", "int", "items", "'a75b61"]]


def as_of_0_13(description):
    """Put the checksums of 0.13 into the description of a gate or a shop."""
    del description["reads_all"]
    if "last" in description["fields"]:
        description["sources"][0][1] = FIRST_CHECKSUM
        return
    description["fields"]["proxy"][1] = MAPPED_IN_HEX
    description["fields"]["routes"][1] = 1994821875
    description["commands"]["allow"]["address"][1] = MAPPED_IN_HEX
    description["classes"]["Rule"][2]["network"][1] = 279995860


def activated(fsm):
    return schemas_in(fsm.rules.activation()[len(ACTIVATION_HEAD) :])


def open_data_of_0_13(written, machine=None):
    """Return the FSM of a class after the activation that 0.13 has written for `written`."""
    schemas = activated(Member(written).fsm)
    as_of_0_13(schemas[FORMAT_2].fields[""])
    fsm = Member(machine or written).fsm
    fsm.apply(Log(1, 1, LogType.COMMAND, encode_activation(schemas), appended_at_ns=1))
    return fsm


@pytest.mark.parametrize("machine", [Gate, Shop])
def test_unchanged_code_needs_no_activation(machine):
    rules = open_data_of_0_13(machine).rules
    assert (rules.refusal, rules.differ) == (None, False)


def test_a_later_release_keeps_the_checksums_of_the_defaults_for_the_way_back():
    class Wider(Gate):
        added: int = 0

    fsm = open_data_of_0_13(Gate, Wider)
    assert fsm.rules.differ
    description = activated(fsm)[FORMAT_2].fields[""]
    assert description["fields"]["proxy"][1] == MAPPED_IN_HEX
    assert "first_defaults" not in description


@pytest.mark.parametrize("other", ["::ffff:1.2.3.5", "2001:db8::102:304"])
def test_another_address_is_another_default(other):
    class Moved(Gate):
        proxy: IPv6Address = IPv6Address(other)

    assert "proxy has another default" in open_data_of_0_13(Gate, Moved).rules.refusal


def test_a_mark_names_the_earlier_default():
    class Moved(Gate):
        version = 2
        proxy: Annotated[IPv6Address, Was(IPv6Address, default=MAPPED)] = IPv6Address("::1")

    assert open_data_of_0_13(Gate, Moved).rules.refusal is None


@pytest.mark.parametrize("is_new_cluster", [False, True])
def test_a_retry_has_the_stable_fingerprint_of_the_first_call(is_new_cluster):
    fsm = Members(Gate).first.fsm if is_new_cluster else open_data_of_0_13(Gate)
    fit = fsm.rules.of[""].fit

    def fingerprint(*arguments):
        method, entry = encode_call(fsm, Gate.allow, arguments, {})
        return take_fingerprints(method, entry, fit.table, fit.active, ()).stable

    rule = Rule(network="::ffff:9.9.9.0/120")
    assert fingerprint(rule, IPv6Address("::ffff:5.6.7.8")) == 974381613
    assert fingerprint(rule, IPv6Address("::ffff:5.6.7.9")) != 974381613
    assert fingerprint(Rule(), MAPPED) == 2117109902


def test_a_member_of_0_13_finds_the_same_source_and_the_outline_that_it_accepts():
    fsm = Member(Shop).fsm
    assert fsm.source == ":9d4add2506b8daed"
    assert activated(fsm)[FORMAT_2].fields[""]["sources"][0][2:4] == FIRST_OUTLINE
