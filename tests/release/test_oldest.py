"""`make test-oldest` installs the lowest versions that pyproject.toml declares."""

import pytest
from packaging.requirements import Requirement

from tools.oldest import EXTRAS, PROJECT, declared, pins


@pytest.mark.parametrize(
    ("requirement", "pin"),
    [
        ("websockets>=14", "websockets==14"),
        ("uvicorn[standard]>=0.30,<1", "uvicorn==0.30"),
        ("uvloop>=0.19; sys_platform != 'win32'", "uvloop==0.19; sys_platform != 'win32'"),
    ],
)
def test_a_lower_bound_becomes_a_fixed_version(requirement, pin):
    assert pins([requirement, "pytest>=8", "raft-http[server]"]) == [pin]


@pytest.mark.parametrize("requirement", ["httpx", "httpx>0.26", "httpx<1"])
def test_a_requirement_without_a_lowest_version_is_refused(requirement):
    with pytest.raises(SystemExit, match="as NAME>=VERSION"):
        pins([requirement])


def test_all_that_users_install_is_fixed_and_so_are_the_supported_libraries():
    extras = PROJECT["optional-dependencies"]
    assert set(extras) - set(EXTRAS) == {"dev", "test", "check", "docs", "bench", "fuzz"}
    for_users = [*PROJECT["dependencies"], *extras["server"], *extras["speed"], *extras["aiohttp"]]
    supported = ["fastapi", "pydantic", "attrs", "django", "hypercorn", "granian"]
    fixed = {Requirement(one).name for one in pins(declared())}
    assert fixed >= {Requirement(one).name for one in (*for_users, *supported)}
