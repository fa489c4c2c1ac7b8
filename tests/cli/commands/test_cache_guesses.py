"""`rafthttp cache` guesses what to show, but never what to delete."""

from asyncio import to_thread

import pytest

from harness.servers.typed_nodes import Empty, TypedNodes
from rafthttp import cli


@pytest.fixture
def run(tmp_path, capsys):
    """Run `rafthttp cache` with the URL of an application. Return the exit code and the output."""

    async def run_command(node, app, *words):
        url = f"rafthttp://{node.address}{app}"
        options = ["--url", url, "--secret-file", str(tmp_path / "secret")]
        code = await to_thread(cli.run, ["cache", *words, *options])
        return code, "".join(capsys.readouterr())

    return run_command


@pytest.mark.parametrize("deletion", [("clear", "pages", "--yes"), ("delete", "pages", "menu")])
async def test_the_namespace_of_another_application_is_shown_but_kept(tmp_path, run, deletion):
    async with TypedNodes(tmp_path, Empty, 1) as nodes:
        node = nodes.running[0]
        pages = node.cache.namespace("pages")
        await pages.set("menu", "soup")
        assert await run(node, "/staging", "keys", "pages") == (0, "menu\n")
        code, text = await run(node, "/staging", *deletion)
        assert code == 1
        assert "no namespace of the URL's application staging" in text
        assert await pages.get("menu") == "soup"


async def test_a_confirmed_clear_deletes_only_the_keys_of_its_application(tmp_path, run):
    async with TypedNodes(tmp_path, Empty, 1) as nodes:
        node = nodes.running[0]
        staging = node.cache.namespace("pages@staging")
        live = node.cache.namespace("pages@live")
        await staging.set("menu", "soup")
        await live.set("menu", "fish")
        assert (await run(node, "/staging", "clear", "pages"))[0] == 2
        assert await run(node, "/staging", "get", "pages", "menu", "--raw") == (0, "soup")
        cleared = await run(node, "/staging", "clear", "pages", "--yes")
        assert cleared == (0, "Deleted keys of pages@staging: 1\n")
        assert await staging.get("menu") is None
        assert await live.get("menu") == "fish"
