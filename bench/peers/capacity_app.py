"""The node of the members that `bench.figures.capacity` sends typed commands to."""

from bench.peers.seat_state import Seats
from rafthttp import Node

node = Node(Seats)
