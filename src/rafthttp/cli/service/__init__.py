"""The commands of the key-value service, which need the packages of the extra `server`.

They import those packages only when they run, so that `--help` works without them.
"""
