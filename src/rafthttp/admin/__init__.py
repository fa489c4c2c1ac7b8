"""What operators see of a cluster: dashboard, metrics and logs. It needs `raft-http[server]`."""

from rafthttp.public_names import load_on_first_use

load_on_first_use(__name__)
