"""The node that `rafthttp member` runs if it is given no module. Only its member imports this."""

from __future__ import annotations

from typing import Final

from rafthttp.member.standalone import StandaloneSetup
from rafthttp.node.node import Node

node: Final = Node()
node._runner.admission = StandaloneSetup()
