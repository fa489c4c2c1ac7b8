"""Keys that expire, which all members share: `node.cache` and `client.cache`."""

from rafthttp.public_names import load_on_first_use

load_on_first_use(__name__)
