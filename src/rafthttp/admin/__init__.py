"""What operators see of a cluster: dashboard, metrics, logs, and its state as JSON.

All but `dump` needs the packages of the extra `server`.
"""

from rafthttp.public_names import load_on_first_use

load_on_first_use(__name__)
