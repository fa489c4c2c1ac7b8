"""The previous release reads the URL that today's members print."""

import json

import pytest

from rafthttp.http.cluster_url import format_cluster_url

READER = """
import json, sys
from rafthttp.contrib.options import parse_location
print(json.dumps(parse_location(sys.argv[1])))
"""


@pytest.mark.slow
def test_the_adapters_of_the_release_read_all_members(release, tmp_path):
    addresses = ["a:1", "[::1]:2", "10.0.0.3:3"]
    url = format_cluster_url(addresses) + "/shop?path=/app/raft"
    (tmp_path / "reader.py").write_text(READER)
    output = release.run(release.environment(tmp_path, tmp_path), "reader", url)
    assert json.loads(output) == [addresses, "shop", {"path": "/app/raft"}]
