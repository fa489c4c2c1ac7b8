"""Renewed files replace those in use, unless new connections would then fail."""

import asyncio
import time
from itertools import product
from types import SimpleNamespace

import pytest

from harness.servers.certificates import (
    CLIENT,
    DAY,
    HOST,
    SERVER,
    find_refusing_side,
    issue,
    make_authority,
    write_files,
)
from harness.waiting import until
from rafthttp.http.security import renewal, secret_files
from rafthttp.http.security.renewal import find_regression
from rafthttp.http.security.tls_files import TLSFiles, files_in_use

OLD = make_authority()
NEW = make_authority()
ENDED = make_authority("ended", ends=-DAY)
BELOW = make_authority("below", OLD)
PLAIN = make_authority(has_key_usage=False)  # as `openssl req -x509` makes it

# The certificate, the authorities, and the words with which the files are refused.
KINDS = {
    "right": (issue(OLD), [OLD], None),
    "any use": (issue(OLD, uses=()), [OLD], None),
    "intermediate": (issue(BELOW), [OLD], None),
    "only the intermediate": (issue(BELOW), [BELOW], None),
    "authority without key usage": (issue(PLAIN), [PLAIN], None),
    "another intermediate": (issue(make_authority("beside", OLD)), [BELOW], "refuses the cert"),
    "unused expired authority": (issue(OLD), [ENDED, OLD], None),
    "all new": (issue(NEW), [NEW], None),
    "expired": (issue(OLD, begins=-2 * DAY, ends=-DAY), [OLD], "the certificate has expired"),
    "early": (issue(OLD, begins=DAY), [OLD], "the certificate is not valid yet"),
    "expired authority": (issue(ENDED), [ENDED, OLD], "the authority has expired"),
    "only a server": (issue(OLD, uses=[SERVER]), [OLD], "lacks the use clientAuth"),
    "only a client": (issue(OLD, uses=[CLIENT]), [OLD], "purpose"),
    "unknown authority": (issue(NEW), [OLD], "refuses the certificate"),
    "another host": (issue(OLD, "10.0.0.9"), [OLD], "connects to 127.0.0.1 refuses"),
}


@pytest.fixture(scope="module")
def files(tmp_path_factory):
    return {
        kind: TLSFiles(**write_files(tmp_path_factory.mktemp("tls"), own, trusted))
        for kind, (own, trusted, _) in KINDS.items()
    }


def regression(in_use, renewed, host=HOST):
    return find_regression(files_in_use(in_use)[0], files_in_use(renewed)[0], host)


@pytest.mark.parametrize("name", ["n1.test", "n1.test."])
def test_the_name_is_checked_for_a_host_with_a_final_dot(tmp_path, name):
    right = TLSFiles(**write_files(tmp_path / "right", issue(OLD, name), [OLD]))
    wrong = TLSFiles(**write_files(tmp_path / "wrong", issue(OLD, "n2.test"), [OLD]))
    assert regression(right, right, "n1.test.") is None
    assert "connects to n1.test. refuses" in regression(right, wrong, "n1.test.")


@pytest.mark.parametrize("kind", KINDS)
def test_working_files_give_way_exactly_to_files_with_which_a_handshake_works(files, kind):
    fault = regression(files["right"], files[kind])
    if find_refusing_side(files[kind], files[kind]) is None:
        assert fault is None
    else:
        assert KINDS[kind][2] in fault


@pytest.mark.parametrize("kind", KINDS)
def test_working_files_replace_any_others(files, kind):
    assert regression(files[kind], files["right"]) is None


def test_expired_files_give_way_to_any_others(files):
    for expired, kind in product(["expired", "expired authority"], KINDS):
        assert regression(files[expired], files[kind]) is None


def test_each_step_of_a_change_of_authority_is_taken(tmp_path):
    steps = [(OLD, [OLD]), (OLD, [OLD, NEW]), (NEW, [OLD, NEW]), (NEW, [NEW])]
    in_use = None
    for issuer, trusted in steps:
        renewed = TLSFiles(**write_files(tmp_path, issue(issuer), trusted))
        assert in_use is None or regression(in_use, renewed) is None
        in_use = renewed


def test_a_use_that_is_not_needed_may_end(files, tmp_path):
    assert regression(files["right"], files["only a client"], host=None) is None
    checks_no_client = [
        TLSFiles(**write_files(tmp_path, issue(OLD, uses=uses), []))
        for uses in ([SERVER, CLIENT], [SERVER])
    ]
    assert regression(*checks_no_client) is None


def test_a_certificate_of_an_authority_that_only_the_others_trust_can_be_renewed(files, tmp_path):
    renewed = TLSFiles(**write_files(tmp_path, issue(NEW), [OLD]))
    assert regression(files["unknown authority"], renewed) is None


@pytest.mark.slow
async def test_refused_files_are_named_once_and_taken_when_they_work(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(secret_files, "FOLLOW_SECONDS", 0.01)
    tls = TLSFiles(**write_files(tmp_path, issue(OLD), [OLD]))
    first_context = tls.server
    following = asyncio.create_task(tls.follow(HOST))
    try:
        write_files(tmp_path, issue(OLD, begins=DAY), [OLD])
        await until(lambda: files_in_use(tls)[1])
        assert tls.server is first_context
        # The files in use expire, and the others have not changed since they were refused.
        later = time.time() + 366 * DAY
        monkeypatch.setattr(renewal, "time", SimpleNamespace(time=lambda: later))
        await until(lambda: tls.server is not first_context)
    finally:
        following.cancel()
    assert files_in_use(tls)[1] is None
    (message,) = caplog.messages
    assert message == (
        f"cannot use {tls.cert} and {tls.ca}: the certificate is not valid yet; the previous"
        " certificate stays in use"
    )
