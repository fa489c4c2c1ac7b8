"""What operators see of a cluster: dashboard, status and metrics. It needs `raft-http[server]`."""

from rafthttp.admin.app import admin_app

__all__ = ["admin_app"]
