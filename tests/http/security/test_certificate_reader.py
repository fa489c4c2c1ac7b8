"""What OpenSSL accepts, but `cryptography` refuses or warns of, neither stops a member nor warns.

pytest turns each warning into an error.
"""

import logging
import ssl
import sys
import time
from types import ModuleType

import pytest

from harness.servers.certificates import DAY, find_refusing_side, issue, make_authority, write_files
from rafthttp.http.security.certificate_reader import read_certificates
from rafthttp.http.security.tls_files import TLSFiles, files_in_use
from rafthttp.member.monitoring.certificate_ends import report_tls

VERSION_3 = bytes.fromhex("a003020102")
ROOT = b"\x0c\x04root"  # a UTF8String
KEY_USAGE = bytes.fromhex("0603551d0f")


def to_der(issued):
    return ssl.PEM_cert_to_DER_cert(issued.pem.decode())


def to_pem(der):
    return ssl.DER_cert_to_PEM_cert(der).encode()


def replacing(old, new):
    return lambda der: der.replace(old, new)


def negate_serial_number(der):
    at = der.index(VERSION_3) + len(VERSION_3) + 2  # after the number's tag and length
    return der[:at] + b"\x90" + der[at + 1 :]


def load(directory, own, authorities_pem):
    paths = write_files(directory, own, [])
    (directory / "ca.pem").write_bytes(authorities_pem)
    return TLSFiles(**paths, ca=directory / "ca.pem")


READABLE = {
    "a negative serial number": negate_serial_number,
    "a country of four letters": replacing(b"\x55\x04\x03\x0c", b"\x55\x04\x06\x13"),
    "a name in Latin-1": replacing(ROOT, b"\x14\x04r\xf6ot"),
    "a malformed extension": replacing(KEY_USAGE, bytes.fromhex("0603551d20")),
    "an extension twice": replacing(KEY_USAGE, bytes.fromhex("0603551d13")),
}
UNREADABLE = {
    "an underscore in a PrintableString": replacing(ROOT, b"\x13\x04r_ot"),
    "an explicit `critical: false`": replacing(b"\x01\x01\xff\x04\x05", b"\x01\x01\x00\x04\x05"),
    "version 2": replacing(VERSION_3, bytes.fromhex("a003020101")),
}


@pytest.mark.parametrize("oddity", READABLE)
def test_an_odd_certificate_has_its_dates(oddity):
    root = make_authority("root")
    odd = READABLE[oddity](to_der(root))
    assert odd != to_der(root)
    (read,) = read_certificates(to_pem(odd))
    assert read.validity.ends_at == root.ends_at


@pytest.mark.parametrize("oddity", READABLE | UNREADABLE)
def test_an_odd_stranger_in_a_bundle_changes_nothing(tmp_path, caplog, oddity):
    root = make_authority(ends=5 * DAY)
    stranger = (READABLE | UNREADABLE)[oddity](to_der(make_authority("root")))
    files = load(tmp_path, issue(root), to_pem(stranger) + root.pem)
    assert find_refusing_side(files, files) is None
    assert report_tls(files, time.time()).authority.ends_at == root.ends_at
    assert [record for record in caplog.records if record.levelno >= logging.WARNING] == []


def test_a_trusted_certificate_is_read_without_its_settings(tmp_path):
    root = make_authority(ends=5 * DAY)
    # `openssl x509 -addtrust serverAuth -addtrust clientAuth` appends this.
    settings = bytes.fromhex("3016 3014 06082b06010505070301 06082b06010505070302")
    trusted = to_pem(to_der(root) + settings).replace(b"CERTIFICATE", b"TRUSTED CERTIFICATE")
    files = load(tmp_path, issue(root), trusted + make_authority("unused").pem)
    assert find_refusing_side(files, files) is None
    assert files_in_use(files)[0].trusted[0] == read_certificates(root.pem)[0]


def test_a_stranger_does_not_stand_for_an_unreadable_authority(tmp_path, caplog):
    caplog.set_level(logging.INFO)
    root = make_authority("root")
    unreadable = UNREADABLE["an explicit `critical: false`"](to_der(root))
    expired = make_authority("unused", ends=-DAY)
    files = load(tmp_path, issue(root), expired.pem + to_pem(unreadable))
    assert find_refusing_side(files, files) is None
    assert report_tls(files, time.time()).authority is None
    assert f"certificate number 2 in {tmp_path / 'ca.pem'} " in caplog.text


def test_an_intermediate_does_not_stand_for_an_unreadable_certificate(tmp_path):
    intermediate = make_authority("root", make_authority())
    own = issue(intermediate)
    paths = write_files(tmp_path, own, [])
    unreadable = UNREADABLE["version 2"](to_der(own))
    (tmp_path / "chain.pem").write_bytes(to_pem(unreadable) + intermediate.pem)
    report = report_tls(TLSFiles(cert=tmp_path / "chain.pem", key=paths["key"]), time.time())
    assert (report.certificate, report.authority, report.lacks_client_auth) == (None, None, False)


def test_a_stranger_does_not_stand_for_the_issuer_of_an_unreadable_certificate(tmp_path):
    root = make_authority("root", ends=5 * DAY)
    own = issue(root)
    paths = write_files(tmp_path, own, [])
    (tmp_path / "chain.pem").write_bytes(to_pem(UNREADABLE["version 2"](to_der(own))))
    (tmp_path / "ca.pem").write_bytes(root.pem + make_authority("unused", ends=500 * DAY).pem)
    files = TLSFiles(cert=tmp_path / "chain.pem", key=paths["key"], ca=tmp_path / "ca.pem")
    assert report_tls(files, time.time()).authority is None  # and not the end of "unused"


@pytest.mark.slow
def test_no_changed_byte_raises_or_warns():
    der = to_der(issue(make_authority()))
    for at in range(len(der)):
        for byte in (0x00, 0x03, 0x13, 0x1E, 0x80, 0xA3, 0xFF):
            assert len(read_certificates(to_pem(der[:at] + bytes([byte]) + der[at + 1 :]))) == 1


def test_a_certificate_that_is_commented_out_does_not_count():
    old, new = make_authority("old"), make_authority("new")
    commented = b"".join(b"# " + line for line in old.pem.splitlines(keepends=True))
    assert [each.der for each in read_certificates(commented + new.pem)] == [to_der(new)]
    assert [each.der for each in read_certificates(b"\xef\xbb\xbf" + new.pem)] == [to_der(new)]


def test_tls_works_in_an_interpreter_that_cannot_load_the_library(tmp_path, monkeypatch):
    def refuse(name):
        raise ImportError("PyO3 modules do not yet support subinterpreters")

    reader = ModuleType("reader")
    reader.__getattr__ = refuse
    root = make_authority()
    paths = write_files(tmp_path, issue(root), [root])
    monkeypatch.setitem(sys.modules, read_certificates.__module__, reader)
    files = TLSFiles(**paths)
    assert files.server.verify_mode == ssl.CERT_REQUIRED
    assert report_tls(files, time.time()).certificate is None
