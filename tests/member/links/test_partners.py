"""Spare streams and trials of TLS are only for links with a member that may lead."""

from rafthttp.member.links.partners import list_partners
from rafthttp.raft.types import Configuration, Server, Suffrage

FLEET = Configuration(
    (
        Server("voter", "a:1"),
        Server("staging", "b:1", Suffrage.STAGING),
        Server("reader", "c:1", Suffrage.NONVOTER),
        Server("other reader", "d:1", Suffrage.NONVOTER),
    )
)


def test_only_the_links_between_nonvoters_are_left_out():
    partners = {one.id: [other.id for other in list_partners(FLEET, one.id)] for one in FLEET}
    assert partners == {
        "voter": ["staging", "reader", "other reader"],
        "staging": ["voter", "reader", "other reader"],
        "reader": ["voter", "staging"],
        "other reader": ["voter", "staging"],
    }
