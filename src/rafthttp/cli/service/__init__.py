"""The commands of the key-value service, which need the packages of `raft-http[server]`.

They import those packages only when they run, so that `--help` works without them.
"""
