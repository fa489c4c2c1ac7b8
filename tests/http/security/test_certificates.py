"""The dates of a certificate, and the authorities whose end would make its handshakes fail."""

import random
import ssl
import time
from dataclasses import replace

import pytest

from harness.servers.certificates import (
    CLIENT,
    DAY,
    SERVER,
    find_refusing_side,
    issue,
    make_authority,
    write_files,
)
from rafthttp.http.security.certificate_reader import read_certificates
from rafthttp.http.security.certificates import Validity
from rafthttp.http.security.tls_files import TLSFiles, files_in_use

YEAR = 365 * DAY


@pytest.mark.parametrize("uses", [(), (SERVER,), (CLIENT,), (SERVER, CLIENT)])
@pytest.mark.parametrize("ends", [-DAY, YEAR, 7000 * YEAR])  # from 2050 on, years have four digits
def test_dates_and_uses_are_those_that_the_issuer_wrote(uses, ends):
    issued = issue(make_authority(), begins=-40 * YEAR, ends=ends, uses=uses)
    (read,) = read_certificates(b"Subject: a remark\r\n" + issued.pem.replace(b"\n", b"\r\n"))
    begins_at = issued.certificate.not_valid_before_utc.timestamp()
    assert read.validity == Validity(begins_at, issued.ends_at)
    assert read.allows_client == (uses != (SERVER,))


def test_a_damaged_certificate_does_not_hide_the_next_one():
    root = make_authority()
    first, *body, last = root.pem.splitlines(keepends=True)
    for count in range(len(body) // 2):
        damaged = b"".join([first, *body[:count], last])
        assert read_certificates(damaged + root.pem)[-1].validity.ends_at == root.ends_at


@pytest.mark.parametrize(
    ("life_days", "warning_days"), [(3650, 30), (365, 30), (180, 30), (90, 15), (6, 1)]
)
def test_the_warning_begins_30_days_or_a_sixth_of_the_life_before_the_end(life_days, warning_days):
    assert Validity(0, life_days * DAY).warns_at == pytest.approx((life_days - warning_days) * DAY)


@pytest.mark.parametrize("seed", range(40))
def test_the_reported_dates_are_valid_exactly_if_a_handshake_works(tmp_path, seed):
    choices = random.Random(seed)

    def end():
        return choices.choice([-DAY, 10 * DAY, YEAR, 2 * YEAR])

    root = make_authority(ends=end())
    others = [
        make_authority(ends=end(), renews=root),
        make_authority(ends=end()),  # the same name with another key, as the guide makes it
        make_authority("unused", ends=end()),
    ]
    trusted = [root, *choices.sample(others, choices.randint(0, 3))]
    intermediate = make_authority("intermediate", root, ends=end())
    issuer = choices.choice([root, intermediate])
    if issuer is intermediate:
        trusted = choices.choice([trusted, [*trusted, intermediate], [intermediate]])
    choices.shuffle(trusted)
    files = TLSFiles(**write_files(tmp_path, issue(issuer), trusted))
    loaded, _ = files_in_use(files)
    is_valid = loaded.find_authority_validity(time.time()).includes(time.time())
    assert is_valid == (find_refusing_side(files, files) is None)


def test_an_intermediate_that_ends_first_is_the_reported_authority(tmp_path):
    root = make_authority()
    intermediate = make_authority("intermediate", root, ends=10 * DAY)
    unused = make_authority("unused", ends=DAY)
    loaded, _ = files_in_use(TLSFiles(**write_files(tmp_path, issue(intermediate), [unused, root])))
    assert loaded.find_authority_validity(time.time()).ends_at == intermediate.ends_at


def test_the_first_trusted_authority_ends_the_chain(tmp_path):
    earlier = make_authority("earlier", ends=DAY)
    root = make_authority("root", ends=YEAR)
    cross_signed = make_authority("root", earlier, ends=2 * YEAR, renews=root)
    files = TLSFiles(**write_files(tmp_path, issue(root), [root, cross_signed, earlier]))
    assert files_in_use(files)[0].find_authority_validity(time.time()).ends_at >= root.ends_at


def test_an_issuer_is_known_by_its_name_in_any_spelling(tmp_path):
    root = make_authority("our root", ends=5 * DAY)
    own = issue(make_authority("Our  ROOT", renews=root))
    files = TLSFiles(**write_files(tmp_path, own, [root, make_authority("unused")]))
    assert find_refusing_side(files, files) is None
    assert files_in_use(files)[0].find_authority_validity(time.time()).ends_at == root.ends_at


def test_a_name_is_the_same_in_each_type_of_string():
    (read,) = read_certificates(make_authority("root").pem)
    printable = read.der.replace(b"\x0c\x04root", b"\x13\x04root")
    assert printable != read.der
    (other,) = read_certificates(ssl.DER_cert_to_PEM_cert(printable).encode())
    assert read.names_as_issuer(other)


def test_an_expired_cross_signature_of_a_root_of_the_system_does_no_harm(tmp_path, monkeypatch):
    root = make_authority("root")
    (tmp_path / "system.pem").write_bytes(root.pem)
    monkeypatch.setenv("SSL_CERT_FILE", str(tmp_path / "system.pem"))
    cross_signed = make_authority("root", make_authority("earlier"), ends=-DAY, renews=root)
    intermediate = make_authority("intermediate", cross_signed)
    files = TLSFiles(**write_files(tmp_path, issue(intermediate), []))
    assert find_refusing_side(files, files) is None
    assert files_in_use(files)[0].find_authority_validity(time.time()).includes(time.time())


def test_without_key_ids_an_issuer_is_known_by_its_name():
    root = make_authority("root")
    own, issuer, stranger = (
        replace(read_certificates(made.pem)[0], key_id=None, issuer_key_id=None)
        for made in (issue(root), root, make_authority("stranger"))
    )
    assert own.names_as_issuer(issuer)
    assert not own.names_as_issuer(stranger)
