"""Files for TLS that cannot be used are named, with the cause."""

import pytest
from cryptography.hazmat.primitives.serialization import (
    BestAvailableEncryption,
    Encoding,
    PrivateFormat,
)

from harness.servers.certificates import issue, make_authority, write_files
from rafthttp.http.security.tls_files import TLSFiles
from rafthttp.raft.errors import ConfigError


def test_a_missing_certificate(tmp_path):
    with pytest.raises(ConfigError, match=r"certificate .*RAFTHTTP_TLS_CERT\): No such file"):
        TLSFiles(cert=tmp_path / "cert.pem", key=tmp_path / "key.pem", ca=None)


def test_a_missing_authority(tmp_path):
    with pytest.raises(ConfigError, match=r"authority .*RAFTHTTP_TLS_CA\): No such file"):
        TLSFiles(ca=tmp_path / "ca.pem")


@pytest.mark.parametrize("form", [PrivateFormat.PKCS8, PrivateFormat.TraditionalOpenSSL])
def test_an_encrypted_key(tmp_path, form):
    own = issue(make_authority())
    key = tmp_path / "key.pem"
    key.write_bytes(own.key.private_bytes(Encoding.PEM, form, BestAvailableEncryption(b"open up")))
    with pytest.raises(ConfigError, match=r"key\.pem: the key is encrypted.* openssl pkey"):
        TLSFiles(cert=write_files(tmp_path, own, [])["cert"], key=key)


@pytest.mark.parametrize("name", ["own.pem", "ca.pem"])
def test_blocks_that_were_joined_without_a_line_end(tmp_path, name):
    root = make_authority()
    files = write_files(tmp_path, issue(root), [root, make_authority("other")])
    path = tmp_path / name
    path.write_bytes(path.read_bytes().replace(b"\n-----BEGIN", b"-----BEGIN"))
    with pytest.raises(ConfigError, match=f"{name}: two PEM blocks share a line"):
        TLSFiles(**files)


def test_an_authority_without_a_certificate(tmp_path):
    (tmp_path / "ca.pem").write_text("hello\n")
    with pytest.raises(ConfigError, match=r"authority .*ca\.pem: a file is not PEM"):
        TLSFiles(ca=tmp_path / "ca.pem")
