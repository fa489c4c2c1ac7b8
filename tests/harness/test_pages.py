"""The tools that run the documentation notice a page that is wrong."""

from pathlib import Path

import pytest

from harness.pages import Terminal, assert_shows, run_python


def test_sample_output_may_differ_in_numbers_and_spaces_only() -> None:
    assert_shows("n1  leads for 1.5 s\n… done", "n3 leads for 20 s\nmore\nall done")
    for output in ("n3 follows\ndone", "done\nn3 leads"):
        with pytest.raises(AssertionError, match="the page shows"):
            assert_shows("n1 leads\ndone", output)


def test_a_terminal_keeps_variables_and_checks_output_and_exit_codes(tmp_path: Path) -> None:
    with Terminal(tmp_path) as terminal:
        assert terminal.run("$ export A=one\n$ echo $A \\\n  two\none two\n") == "one two\n"
        with pytest.raises(AssertionError, match="the page shows"):
            terminal.run("$ echo $A\ntwo\n")
        with pytest.raises(AssertionError, match="ended with 1"):
            terminal.run("$ false | cat\n")


async def test_python_may_await_and_use_given_names() -> None:
    page = await run_python("import asyncio\nanswer = await asyncio.sleep(0, base + 1)", base=1)
    assert page.answer == 2
