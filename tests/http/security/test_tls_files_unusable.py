"""Files for TLS that cannot be used are named, with the cause."""

import pytest

from rafthttp.http.security.tls_files import TLSFiles
from rafthttp.raft.errors import ConfigError


def test_a_missing_certificate(tmp_path):
    with pytest.raises(ConfigError, match=r"certificate .*cert\.pem with .*: no such file"):
        TLSFiles(cert=tmp_path / "cert.pem", key=tmp_path / "key.pem", ca=None)


def test_a_missing_authority(tmp_path):
    with pytest.raises(ConfigError, match=r"authority .*ca\.pem: no such file"):
        TLSFiles(ca=tmp_path / "ca.pem")


def test_an_authority_without_a_certificate(tmp_path):
    (tmp_path / "ca.pem").write_text("hello\n")
    with pytest.raises(ConfigError, match=r"authority .*ca\.pem: no certificate"):
        TLSFiles(ca=tmp_path / "ca.pem")
