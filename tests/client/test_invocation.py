"""A call has the same fingerprint with members of the earlier release and of this one."""

import hashlib

from rafthttp import StateMachine, command
from rafthttp.client.invocation import Invocation


class Bank(StateMachine):
    @command
    def pay(self, amount: float) -> None: ...


def test_a_converted_argument_has_the_same_fingerprint_in_both_requests():
    call = Invocation(Bank.pay, (5,), {}, "key")
    payload = Bank._define().methods["pay"].encode_given(call.old_request().arguments)
    assert hashlib.sha256(payload).digest() == call.request(is_described=False).fingerprint
