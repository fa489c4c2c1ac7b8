"""A release is built from the git history, and a process that is to run it runs nothing else."""

from concurrent.futures import ThreadPoolExecutor
from importlib.metadata import Distribution

import pytest

from harness.processes.program import Program
from harness.releases.library import PREVIOUS, PREVIOUS_NUMBER, ROOT, Library, build
from rafthttp.version import VERSION


def git(repository, *arguments):
    done = Program.run(["git", *arguments], cwd=repository, capture_output=True, check=True)
    return done.stdout.decode().strip()


def major_and_minor(version):
    return tuple(map(int, version.split(".")[:2]))


@pytest.mark.wide
def test_builds_at_the_same_time_all_get_the_files_of_the_commit(tmp_path):
    git(tmp_path, "init")
    git(tmp_path, "fetch", "--depth=1", ROOT, PREVIOUS)
    names = git(tmp_path, "ls-tree", "-r", "--name-only", PREVIOUS, "src").splitlines()
    expected = git(tmp_path, "ls-tree", "-r", "--object-only", PREVIOUS, "src")

    def build_and_hash(_):
        return git(build(PREVIOUS, tmp_path).source.parent, "hash-object", *names)

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(build_and_hash, range(4))) == [expected] * 4
    assert [path.name for path in (tmp_path / "build" / "releases").iterdir()] == [PREVIOUS]


def test_the_previous_release_has_its_number_and_today_has_a_higher_one(release):
    metadata = Distribution.at(release.source / "raft_http.dist-info")
    assert metadata.version.startswith(f"{PREVIOUS_NUMBER}.")
    assert major_and_minor(metadata.version) < major_and_minor(VERSION)


def test_a_repository_without_the_release_is_an_error_that_says_what_to_do(tmp_path):
    git(tmp_path, "init")
    with pytest.raises(
        RuntimeError, match=rf"{PREVIOUS[:7]} .*git fetch --depth=1 origin {PREVIOUS}"
    ):
        build(PREVIOUS, tmp_path)


def test_a_process_that_imports_the_installed_package_instead_of_the_release_fails(tmp_path):
    empty = Library("empty", tmp_path)
    with pytest.raises(AssertionError, match=r"rafthttp was imported from .*, not from"):
        empty.run(empty.environment(tmp_path), "rafthttp", "secret")
