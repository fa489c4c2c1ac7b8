"""The advice that a server logs if it cannot join."""

import shlex

from rafthttp.http.outgoing.changes import AddressTakenError
from rafthttp.member.membership.join import _hint
from rafthttp.raft.types import ServerID


def test_a_shell_reads_the_id_in_the_advised_removal_as_one_word() -> None:
    error = AddressTakenError("the address is taken")
    error.owner = ServerID("rack 1's $HOST")
    line = _hint(error, "/raft", is_readmission=False).split("`")[1]
    assert shlex.split(line) == ["rafthttp", "remove", error.owner]
