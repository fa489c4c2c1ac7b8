"""A list of addresses is read as people write it, or the error quotes the wrong entry."""

from __future__ import annotations

import json
import random
import re

import pytest

from rafthttp.http.address_lists import (
    names_tls,
    parse_addresses,
    parse_members,
    parse_urls,
    split_members,
)
from rafthttp.http.cluster_url import format_cluster_url
from rafthttp.interpreter.secrecy import Secret
from rafthttp.member.settings import NodeSettings
from rafthttp.raft.errors import ConfigError

ADDRESSES = ["10.0.0.1:8000", "[::1]:81", "[fd00::2]:82", "Web-1.example:443", "db:5"]


@pytest.mark.slow
@pytest.mark.varying
def test_every_way_to_write_a_list_gives_the_same_addresses() -> None:
    chance = random.Random(1)
    for _ in range(300):
        addresses = chance.sample(ADDRESSES, chance.randint(1, 4))
        entries = [
            chance.choice(["", "http://", "HTTPS://"]) + address + chance.choice(["", "/"])
            for address in addresses
        ]
        text = chance.choice([",", " , ", " ", ";", "\n", ",\r\n", "\t"]).join(entries)
        for form in (
            entries,
            text,
            [f" {text},", ""],
            f'"{text}"\r',
            f"\ufeff# members\n{text} # all of them\n",
            json.dumps(entries, indent=chance.choice([None, 2])),
            f"'{json.dumps(entries)}'",
            repr(entries),
            f"[{', '.join(entries)}]",
            "".join(f"- {entry}\n" for entry in entries),
        ):
            assert parse_addresses(form, "members") == addresses, form


@pytest.mark.parametrize(
    "entry",
    [
        "a",
        "a:0",
        "a:65536",
        "a:x",
        "::1:80",
        "ftp://a:1",
        "0.0.0.0:1",
        "http://a:1/raft",
        "a:1?b",
        "b:2",
    ],
)
def test_the_error_quotes_the_entry(entry: str) -> None:
    with pytest.raises(ConfigError, match=re.escape(repr(entry))):
        parse_members(f"b:2, {entry}", None)


def test_the_error_shows_no_password() -> None:
    with pytest.raises(ConfigError, match=re.escape("'http://...@a:1' has more than an address")):
        parse_members("http://me:hunter2@a:1", None)


def test_unset_variables_do_not_make_a_node_run_alone() -> None:
    assert parse_members("", None) == parse_members("[]", None) == ()
    for members in (",,", ["", ""]):
        with pytest.raises(ConfigError, match="is a variable not set"):
            parse_members(members, None)


def test_a_url_keeps_its_scheme_and_path() -> None:
    urls = parse_urls("a, HTTPS://b/kv/ [::1]:8", "--url", "http")
    assert list(map(str, urls)) == ["http://a:80", "https://b:443/kv", "http://[::1]:8"]


@pytest.mark.parametrize(
    ("text", "remedy"),
    [
        ("a:1, #b:1, c:1", "hides all later entries"),
        ("a:1 # b:1 c:1", "hides all later entries"),
        ("n1=a:1,n2=b:1", "write only 'a:1'"),
        ("n1=http://a:1", "write only 'http://a:1'"),
    ],
)
def test_a_list_that_may_mean_something_else_is_refused(text, remedy):
    with pytest.raises(ConfigError, match=remedy):
        parse_members(text, None)


def test_a_comment_may_name_one_address():
    assert parse_members("a:1, b:1 # was c:1\n# d:1, e:1", None) == ("a:1", "b:1")


def test_a_list_with_both_schemes_is_refused():
    with pytest.raises(ConfigError, match="'http://a:1' and 'https://b:1'"):
        names_tls("http://a:1, c:1, https://b:1", "members")


@pytest.mark.parametrize("scheme", ["http://", ""])
def test_an_error_hides_a_password_that_has_a_slash(scheme):
    with pytest.raises(ConfigError) as refused:
        parse_addresses(f"{scheme}user:hidden/x@a:1", "members")
    assert "hidden" not in str(refused.value)


def test_a_password_is_not_taken_for_an_address_with_a_name():
    with pytest.raises(ConfigError, match="remove it") as raised:
        parse_addresses("a:1,password=hunter2,ssl=True", "members")
    assert "hunter2" not in str(raised.value)


def test_the_url_that_a_member_prints_is_a_list_of_members() -> None:
    url = format_cluster_url(ADDRESSES)
    settings = NodeSettings().with_environment({"RAFTHTTP_MEMBERS": url})
    assert (settings.members, settings.is_https) == (tuple(sorted(ADDRESSES)), False)


@pytest.mark.parametrize("hide", [str, Secret])
def test_tls_in_that_url_counts_for_each_member(hide) -> None:
    url = hide(format_cluster_url(["a:1", "b:2"]) + "?tls=true")
    assert split_members(url, "members") == ["https://a:1/", "https://b:2"]
    settings = NodeSettings().with_environment({"RAFTHTTP_MEMBERS": url}, loads_tls=False)
    assert (settings.members, settings.is_https) == (("a:1", "b:2"), True)


@pytest.mark.parametrize("end", ["?path=/x", "?tls=true&path=/x", "?path=/x&tls=true", "/shop"])
def test_another_part_of_that_url_is_never_dropped(end: str) -> None:
    with pytest.raises(ConfigError, match="more than an address"):
        parse_addresses(format_cluster_url(ADDRESSES) + end, "members")
