#!/bin/sh
# Adds the previous release to the shallow clone of a workflow. Tests build it from that commit.
set -eu

commit=$(sed -n 's/^PREVIOUS: Final = "\(.*\)"$/\1/p' harness/releases/library.py)
git fetch --depth=1 origin "${commit:?harness/releases/library.py names no previous release}"
