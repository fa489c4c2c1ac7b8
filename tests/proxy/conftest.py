"""Clusters behind real proxies, with the configurations in `docs/deploy/proxies`.

Without nginx and haproxy, only `test_installed.py` is collected, and reports what is missing.
"""

from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness.servers.proxies import ProxiedCluster, Proxy, missing_proxies, running_proxy

if missing_proxies():
    collect_ignore = [
        path.name
        for path in Path(__file__).parent.glob("test_*.py")
        if "installed" not in path.name
    ]


ClusterFactory = Callable[..., tuple[ProxiedCluster, Proxy]]


@pytest.fixture
def behind(tmp_path: Path) -> Iterator[ClusterFactory]:
    """Return a function that starts a proxy, and a cluster whose members connect through it."""
    with ExitStack() as stack:

        def make(
            template: str,
            *,
            idle: str = "1h",
            options: tuple[str, ...] = (),
            prefix: str = "",
            pem: Path | None = None,
            is_patient: bool = False,
        ) -> tuple[ProxiedCluster, Proxy]:
            cluster = ProxiedCluster(
                tmp_path / "cluster",
                scheme="http" if pem is None else "https",
                options=options,
                prefix=prefix,
            )
            cluster.is_patient = is_patient
            stack.callback(cluster.close)
            proxy = stack.enter_context(
                running_proxy(
                    tmp_path / "proxy", template, cluster.upstreams, IDLE=idle, PEM=str(pem or "")
                )
            )
            cluster.start_all()
            return cluster, proxy

        yield make
