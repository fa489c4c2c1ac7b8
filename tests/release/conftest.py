"""The versions of the package that these tests run: each release, and today's code."""

import os
import zipfile
from pathlib import Path

import pytest

from harness.releases.library import RELEASES, ROOT, Library, build, name_of


@pytest.fixture(scope="session", params=RELEASES, ids=name_of)
def release(request):
    return build(request.param)


@pytest.fixture(scope="session")
def today(tmp_path_factory):
    """This checkout, or the pure wheel that `make dist` has just built."""
    built = os.environ.get("RAFTHTTP_DIST")
    if not built:
        return Library("today", ROOT / "src")
    (wheel,) = Path(built).glob("*-py3-none-any.whl")
    target = tmp_path_factory.mktemp("wheel")
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(target)
    return Library("today", target)
