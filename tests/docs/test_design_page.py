"""The design page shows the packages and folders that there are, in the order that is checked."""

import re
import tomllib
from itertools import pairwise, product

from harness.pages import ROOT, blocks

PAGE = "docs/design.md"
SOURCE = ROOT / "src/rafthttp"


def folders_in(directory):
    return {path.parent.name for path in directory.glob("*/*") if path.suffix in (".py", ".js")}


def test_the_arrows_of_the_two_maps_are_the_contract_of_the_layers():
    settings = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))
    listed = settings["tool"]["importlinter"]["contracts"][0]["layers"]
    layers = [set(layer.split(" | ")) & folders_in(SOURCE) for layer in listed]
    allowed = {arrow for pair in pairwise(filter(None, layers)) for arrow in product(*pair)}
    lines = "".join(blocks(PAGE, "mermaid")[:2]).splitlines()
    assert {arrow for line in lines for arrow in pairwise(line.strip().split(" --> "))} == allowed


def test_the_tables_have_every_package_with_its_folders():
    rows = re.findall(r"(?m)^\| `(\w+)` \|.*\|(.*)\|$", (ROOT / PAGE).read_text("utf-8"))
    shown = {package: set(re.findall(r"`(\w+)`", folders)) for package, folders in rows}
    assert shown == {package: folders_in(SOURCE / package) for package in folders_in(SOURCE)}


def test_the_packages_of_the_first_map_are_about_a_quarter_of_the_code():
    def lines_in(directory):
        return sum(path.read_bytes().count(b"\n") for path in directory.rglob("*.py"))

    packages = blocks(PAGE, "mermaid")[0].splitlines()[1].strip().split(" --> ")
    assert 0.2 < sum(lines_in(SOURCE / package) for package in packages) / lines_in(SOURCE) < 0.3
