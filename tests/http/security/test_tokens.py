"""Tokens in a file: whose they are, what is refused, and how they change."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from harness.waiting import until
from rafthttp.http import Tokens, token_headers
from rafthttp.http.security import secret_files
from rafthttp.raft.errors import ConfigError


def token_file(path: Path, text: str) -> Path:
    path.write_text(text)
    path.chmod(0o600)
    return path


def test_each_token_is_accepted_under_the_name_of_its_client(tmp_path: Path) -> None:
    tokens = Tokens.read(token_file(tmp_path / "t", "first\nalice:second\nbob:third\nalice:new\n"))
    shown = ("first", "second", "third", "new", "alice:second", "alice", "")
    assert [tokens.client(f"Bearer {token}") for token in shown] == [
        *("", "alice", "bob", "alice"),
        *(None, None, None),
    ]
    assert tokens.client("bearer  second") == "alice"
    assert tokens.client("Basic second") is None


@pytest.mark.parametrize(
    "text",
    [":token-1", "alice:", "alice:x:token-1", "al ice:token-1", "token 1", "a:token-1\nb:token-1"],
)
def test_a_file_with_an_invalid_entry_is_refused_without_showing_it(
    tmp_path: Path, text: str
) -> None:
    with pytest.raises(ConfigError) as refused:
        Tokens.read(token_file(tmp_path / "t", text))
    assert "token-1" not in str(refused.value)


async def test_a_changed_file_replaces_the_tokens(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(secret_files, "FOLLOW_SECONDS", 0.001)
    path = token_file(tmp_path / "t", "old")
    tokens = Tokens.read(path)
    headers = token_headers(tokens)
    following = asyncio.create_task(tokens.follow())
    token_file(tmp_path / "broken", ":x").rename(path)
    await until(lambda: "still using the former content" in caplog.text)
    assert tokens.client("Bearer old") == ""
    token_file(tmp_path / "new", "alice:new\nold").rename(path)
    await until(lambda: tokens.client("Bearer new") == "alice")
    assert tokens.client("Bearer old") == ""
    assert await headers() == {"Authorization": "Bearer new"}
    token_file(tmp_path / "last", "alice:new").rename(path)
    await until(lambda: tokens.client("Bearer old") is None)
    following.cancel()


async def test_a_token_that_is_commented_out_is_refused_even_if_it_was_the_last(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(secret_files, "FOLLOW_SECONDS", 0.001)
    path = token_file(tmp_path / "t", "#bob:old\nalice:new  #laptop\n")
    tokens = Tokens.read(str(path))
    assert [tokens.client("Bearer old"), tokens.client("Bearer new")] == [None, "alice"]
    following = asyncio.create_task(tokens.follow())
    token_file(tmp_path / "next", "# alice:new\n").rename(path)
    await until(lambda: tokens.client("Bearer new") is None)
    token_file(tmp_path / "next", "alice:new\n").rename(path)
    await until(lambda: tokens.client("Bearer new") == "alice")
    following.cancel()


def test_a_wrong_token_is_named_by_file_and_line(tmp_path: Path) -> None:
    path = token_file(tmp_path / "t", "# ours\n\nhunter2 hunter2\n")
    with pytest.raises(ConfigError, match=f"^{path}, line 3: write TOKEN") as caught:
        Tokens.read(path)
    assert "hunter2" not in str(caught.value)
