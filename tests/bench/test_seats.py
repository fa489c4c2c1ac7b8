"""Which Redis the benchmark compares with."""

from pathlib import Path

import pytest

from bench import compare
from bench.peers import seats, services
from bench.peers.base import MissingPeerError


@pytest.fixture
def install(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(seats, "OWN_REDIS", tmp_path / "missing")

    def install(name, version):
        program = tmp_path / name
        program.write_text(f"#!/bin/sh\necho 'Server v={version} sha=00000000:0 bits=64'\n")
        program.chmod(0o755)
        return str(program)

    return install


def test_a_redis_without_waitaof_is_named_with_the_way_to_install_another(install):
    old = install("redis-server", "7.0.15")
    assert seats.redis_program(needs_waitaof=False) == old
    with pytest.raises(MissingPeerError, match=r"7\.2 or later.*micromamba create"):
        seats.redis_program(needs_waitaof=True)


def test_the_newest_program_is_taken(install):
    install("redis-server", "7.4.1")
    newest = install("valkey-server", "10.0.0")
    assert seats.redis_program(needs_waitaof=True) == newest


def test_the_redis_that_the_benchmark_has_installed_is_found_outside_the_path(install, monkeypatch):
    own = install("own-redis", "8.2.0")
    monkeypatch.setattr(seats, "OWN_REDIS", own)
    assert seats.redis_program(needs_waitaof=True) == own


def test_no_other_module_chooses_a_redis_of_its_own():
    files = Path(compare.__file__).parent.rglob("*.py")
    assert [file.name for file in files if '"redis-server"' in file.read_text()] == ["seats.py"]


@pytest.mark.slow
def test_redis_flushes_each_write_unless_the_title_says_that_it_has_no_persistence(
    install, tmp_path, monkeypatch
):
    program, commands = install("redis-server", "7.4.1"), []
    install("wrk", "4.1.0")
    monkeypatch.setattr(services, "quiet", lambda command, *_: commands.append(command))
    monkeypatch.setattr(seats, "HttpCluster", lambda *_: None)
    in_memory = []
    for number, table in enumerate(compare.TABLES):
        if table.peer.name.startswith("Redis"):
            (directory := tmp_path / str(number)).mkdir()
            commands.clear()
            table.peer.start(directory)
            first, *words = commands[0]
            options = dict(zip(words[::2], words[1::2], strict=True))
            assert (first, options["--save"], options["--appendfsync"]) == (program, "", "always")
            if options["--appendonly"] != "yes":
                in_memory.append((table.title, options["--appendonly"]))
    assert in_memory == [
        ("Django's cache, `set`, against Redis without persistence", "no"),
        ("`limits` on the cache, `hit`, against Redis without persistence", "no"),
    ]
