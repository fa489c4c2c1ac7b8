"""nginx and haproxy run. If one is missing, report that the tests behind them cannot run."""

import pytest

from harness.processes.program import Program
from harness.servers.proxies import missing_proxies, program_path


@pytest.mark.gate
def test_nginx_and_haproxy_are_installed() -> None:
    missing = " and ".join(missing_proxies())
    if missing:
        pytest.skip(
            f"NOT TESTED BEHIND REAL PROXIES: {missing} not installed (.ci/run installs them)"
        )
    for name, banner in (("nginx", "nginx version"), ("haproxy", "haproxy version")):
        done = Program.run([program_path(name), "-v"], capture_output=True, text=True, check=True)
        assert banner in (done.stdout + done.stderr).lower().replace("ha-proxy", "haproxy")
