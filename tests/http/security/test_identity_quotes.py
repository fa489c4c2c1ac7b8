"""Quotes in a file are a part of the secret, and are named if two sides disagree."""

import pytest

from rafthttp.http.headers import Headers
from rafthttp.http.security.identity import NOBODY, Identity
from rafthttp.http.security.secret_files import read_lines, write_secret

SECRET = "0f" * 32


def identity_of(path, line):
    write_secret(path, line)
    return Identity(path.name, read_lines(path))


def is_accepted(sender, receiver):
    headers = Headers(sender.sign_request(NOBODY, "GET", ""))
    if receiver.check_request("GET", "", headers):
        return True
    assert sender.check_response(403, "", Headers(())) is None
    return False


@pytest.mark.parametrize("quote", "'\"")
@pytest.mark.parametrize("is_sender", [True, False])
def test_the_side_with_quotes_names_them_once(quote, is_sender, tmp_path, caplog):
    quoted = identity_of(tmp_path / "n1", f"{quote}{SECRET}{quote}")
    plain = identity_of(tmp_path / "n2", SECRET)
    sides = (quoted, plain) if is_sender else (plain, quoted)
    assert not is_accepted(*sides)
    assert not is_accepted(*sides)
    (warning,) = caplog.messages
    assert f"quotes around it ({tmp_path / 'n1'}, line 1)" in warning
    assert SECRET not in warning


def test_quotes_on_both_sides_are_no_cause_for_a_warning(tmp_path, caplog):
    sides = [identity_of(tmp_path / name, f'"{SECRET}"') for name in ("n1", "n2")]
    assert is_accepted(*sides)
    assert not caplog.messages
