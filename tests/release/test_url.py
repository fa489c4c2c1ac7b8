"""Every release that prints a URL reads the one that today's members print."""

import json

import pytest

from harness.releases.library import FIRST_WITH_BEAT, build, name_of, releases_since
from rafthttp.http.cluster_url import format_cluster_url

READER = """
import json, sys
from rafthttp.contrib.options import parse_location
print(json.dumps(parse_location(sys.argv[1])))
"""


@pytest.mark.slow
@pytest.mark.parametrize("commit", releases_since(FIRST_WITH_BEAT), ids=name_of)
def test_the_adapters_of_a_release_read_all_members(commit, tmp_path):
    addresses = ["a:1", "[::1]:2", "10.0.0.3:3"]
    url = format_cluster_url(addresses) + "/shop?path=/app/raft"
    (tmp_path / "reader.py").write_text(READER)
    release = build(commit)
    output = release.run(release.environment(tmp_path, tmp_path), "reader", url)
    assert json.loads(output) == [addresses, "shop", {"path": "/app/raft"}]
