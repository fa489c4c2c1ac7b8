"""`--dual-stack`, in a network namespace that has only loopback addresses."""

import os
import shutil
import sys

import pytest

from harness.processes.program import Program
from harness.waiting import TIMEOUT_SECONDS

NAMESPACE = ("unshare", "--user", "--map-root-user", "--net")
# It prints each host at which `rafthttp status` finds a healthy member.
SCRIPT = """
rafthttp() { "$PYTHON" -m rafthttp "$@"; }
ip link set lo up
rafthttp secret secret >&2
rafthttp secret tokens >&2
"$PYTHON" -m rafthttp "$@" --id n1 --advertise localhost:8101 --data-dir data >&2 &
until rafthttp status --url "$FIRST:8101" >&2; do kill -0 $!; done
for host in 127.0.0.1 [::1]; do
    if rafthttp status --url "$host:8101" >&2; then echo "$host"; fi
done
kill $!
wait $!
"""


@pytest.mark.parametrize(
    ("command", "host", "is_dual_stack", "expected"),
    [
        ("member", "0.0.0.0", True, ["127.0.0.1", "[::1]"]),
        ("serve", "[::]", True, ["127.0.0.1", "[::1]"]),
        ("member", "[::]", False, ["[::1]"]),
    ],
)
def test_a_wildcard_accepts_both_families_only_on_request(
    tmp_path, command, host, is_dual_stack, expected
):
    has_programs = shutil.which("unshare") and shutil.which("ip")
    if not has_programs or Program.run([*NAMESPACE, "true"]).returncode:
        pytest.skip("a network namespace needs unshare, ip, and the right to use them")
    variables = {
        "PYTHON": sys.executable,
        "FIRST": expected[0],
        "HOME": str(tmp_path),
        "RAFTHTTP_DUAL_STACK": str(int(is_dual_stack)),
        "RAFTHTTP_SECRET_FILE": "secret",
        "RAFTHTTP_TOKEN_FILE": "tokens",
    }
    output = Program.check_output(
        [*NAMESPACE, "sh", "-efc", SCRIPT, "sh", command, "--listen", f"{host}:8101"],
        cwd=tmp_path,
        env=os.environ | variables,
        text=True,
        timeout=3 * TIMEOUT_SECONDS,
    )
    assert output.split() == expected
