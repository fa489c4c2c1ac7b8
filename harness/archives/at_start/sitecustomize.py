"""Python imports this at its start, in the commands and members that an application runs."""

# ruff: noqa: INP001 - its folder goes on the path, and is no package
from harness.archives.surroundings import disguise_machine

disguise_machine()
