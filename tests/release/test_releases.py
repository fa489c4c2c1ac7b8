"""A release is built from the git history, and a process that is to run it runs nothing else."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from harness.processes.program import Program
from harness.releases.library import NUMBERS, RELEASES, ROOT, Library, build
from rafthttp.version import VERSION


def git(repository, *arguments):
    done = Program.run(["git", *arguments], cwd=repository, capture_output=True, check=True)
    return done.stdout.decode().strip()


@pytest.mark.slow
def test_builds_at_the_same_time_all_get_the_files_of_the_commit(tmp_path):
    commit = RELEASES[-1]
    git(tmp_path, "clone", "--shared", "--no-checkout", ROOT, ".")
    names = git(tmp_path, "ls-tree", "-r", "--name-only", commit, "src").splitlines()
    expected = git(tmp_path, "ls-tree", "-r", "--object-only", commit, "src")

    def build_and_hash(_):
        return git(build(commit, tmp_path).source.parent, "hash-object", *names)

    with ThreadPoolExecutor(4) as pool:
        assert list(pool.map(build_and_hash, range(4))) == [expected] * 4
    assert [path.name for path in (tmp_path / "build" / "releases").iterdir()] == [commit]


def test_the_releases_are_in_the_order_of_their_numbers_and_this_version_is_the_last():
    numbers = [tuple(map(int, name.split(".")[:2])) for name in (*NUMBERS.values(), VERSION)]
    assert numbers == sorted(set(numbers))


def test_a_repository_without_the_release_is_an_error_that_says_what_to_do(tmp_path):
    git(tmp_path, "init")
    with pytest.raises(RuntimeError, match=rf"{RELEASES[0][:7]} .*git fetch --unshallow"):
        build(RELEASES[0], tmp_path)


def test_a_process_that_imports_the_installed_package_instead_of_the_release_fails(tmp_path):
    empty = Library("empty", tmp_path)
    with pytest.raises(AssertionError, match=r"rafthttp was imported from .*, not from"):
        empty.run(empty.environment(tmp_path), "rafthttp", "secret")
