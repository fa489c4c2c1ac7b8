"""Fixtures for the tests of releases."""

import asyncio

import pytest

from rafthttp import cli


@pytest.fixture
def run(tmp_path, capsys):
    """Runs a command for a node, again during an election. Returns its exit code and its output."""

    async def run(node, *words, key="secret"):
        options = ["--url", node.address, "--secret-file", str(tmp_path / key)]
        for _ in range(20):
            await node._runner.parts().requests.read_index(None)
            code = await asyncio.to_thread(cli.run, [*words, *options])
            text = "".join(capsys.readouterr())
            if "does not lead" not in text and "Try again" not in text:
                break
        return code, text

    return run
