"""Makes many calls of each kind with today's `Client`, and prints why it has no call stream."""

import logging
import sys

from shop import Note, Shop

from rafthttp import Client

logging.getLogger("rafthttp.http").setLevel(logging.DEBUG)
logging.getLogger("rafthttp.http").addHandler(logging.StreamHandler(sys.stdout))

with Client(timeout=60) as client:
    for number in range(30):
        assert client.call(Shop.remark, number, Note(text="a")).text == "a"
        assert client.call(Shop.find, -1) is None
        assert client.call_stale(Shop.find, -1) is None
