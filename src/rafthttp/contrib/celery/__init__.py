"""Celery's broker and result back end. Importing this package registers `rafthttp://`.

    import rafthttp.contrib.celery

    app = Celery(broker="rafthttp://", backend="rafthttp://")

The import is needed because kombu has no entry point for transports.
"""

from kombu.transport import TRANSPORT_ALIASES

TRANSPORT_ALIASES["rafthttp"] = f"{__name__}.transport:Transport"
