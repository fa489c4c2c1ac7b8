"""The commands for any cluster. They need no package beyond `pip install raft-http`."""
