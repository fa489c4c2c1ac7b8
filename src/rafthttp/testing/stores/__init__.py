"""Tests that every log store and snapshot store must pass.

Subclass one of these classes in a test file, and pytest runs its tests on your store:

    from rafthttp.testing.stores import LogStoreTests

    class TestMyStore(LogStoreTests):
        def open_store(self, directory):
            return MyStore(directory)

examples/journal_store.py shows it with a complete store. This package needs
pytest.
"""

import pytest

# Without this, a failed `assert` in these modules would not show the values that it compared.
pytest.register_assert_rewrite(
    "rafthttp.testing.stores.log_stores",
    "rafthttp.testing.stores.snapshot_stores",
)

from rafthttp.testing.stores.log_stores import LogStoreTests  # noqa: E402
from rafthttp.testing.stores.snapshot_stores import SnapshotStoreTests  # noqa: E402

__all__ = ["LogStoreTests", "SnapshotStoreTests"]
