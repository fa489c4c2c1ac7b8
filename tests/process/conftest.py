"""Every test here starts real processes; they are gone when it ends."""

import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

from harness.like_redis.redis_server import run_redis
from harness.servers.processes import ServeCluster, serve_cluster

ClusterFactory = Callable[..., ServeCluster]


@pytest.fixture
def clusters(tmp_path: Path) -> Iterator[ClusterFactory]:
    """Makes clusters in the test's directory."""
    with ExitStack() as stack:

        def make(
            size: int = 3,
            options: tuple[str, ...] = (),
            headers: dict[str, str] | None = None,
        ) -> ServeCluster:
            return stack.enter_context(serve_cluster(tmp_path / "cluster", size, options, headers))

        yield make


@pytest.fixture
def cluster(clusters: ClusterFactory) -> ServeCluster:
    """Three nodes that are members of one cluster."""
    made = clusters()
    made.start_all()
    return made


@pytest.fixture
def patient_cluster(clusters: ClusterFactory) -> ServeCluster:
    """The same for tests that expect a leader to stay, also on a busy machine."""
    made = clusters()
    made.is_patient = True
    made.start_all()
    return made


@pytest.fixture
def redis_url(tmp_path: Path) -> Iterator[str]:
    """The URL of an empty Redis, without a database number."""
    program = shutil.which("redis-server")
    if program is None:
        pytest.skip("THE ADAPTERS ARE NOT COMPARED WITH REDIS: redis-server is not installed")
    with run_redis(program, tmp_path) as port:
        yield f"redis://127.0.0.1:{port}"
