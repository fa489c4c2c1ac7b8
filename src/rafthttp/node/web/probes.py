"""Tell a load balancer, Kubernetes or a person whether a node works, and whether it can serve.

`GET …/healthz` has 200 while the node works. If it has not, restart the process.
`GET …/readyz` has 200 while the node can answer requests with the cluster's state. If it has not,
send requests elsewhere; the answer is one sentence with the reason and what to do.
"""

from __future__ import annotations

from rafthttp.http.messages import Response, text_response
from rafthttp.http.probes import HEALTH
from rafthttp.node.serving import Serving


async def answer_probe(path: str, running: Serving | None, why_not_running: str) -> Response:
    """Answer a probe.

    Args:
        path: The path of the request.
        running: The node, or None while it does not run.
        why_not_running: The reason in that case.
    """
    if running is None:
        obstacle: str | None = why_not_running
    else:
        obstacle = await running.obstacle(must_be_ready=not path.endswith(HEALTH))
    return text_response(200, "ok") if obstacle is None else text_response(503, obstacle)
