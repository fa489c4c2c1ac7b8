"""The tools that run the documentation notice a page that is wrong."""

from pathlib import Path

import pytest

from harness.pages import Reader, Terminal, assert_shows, follow, run_python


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


@pytest.mark.wide
def test_a_reader_has_only_what_the_page_gives(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("RAFTHTTP_URL", "http://127.0.0.1:1")
    find = "python -c 'from importlib.util import find_spec; print(bool(find_spec(\"{}\")))'"
    with Reader() as reader:
        assert reader.enter("ls -A ~") == ""
        assert "RAFTHTTP" not in reader.enter("env")
        assert reader.enter(find.format("rafthttp")) == "True\n"
        assert reader.enter(find.format("kombu")) == "False\n"
        reader.enter('pip install "$HOME/raft-http[celery]"')
        assert reader.enter(find.format("kombu")) == "True\n"


@pytest.mark.slow
@pytest.mark.parametrize("sample", ["sum: 6\nend", "sum: 5", "sum: 6\n…", "sum: 5\nend\nmore"])
def test_a_reader_notices_other_numbers_and_missing_lines(sample: str) -> None:
    command = "$ printf 'sum: 5\\nend'\n"
    with Reader() as reader:
        reader.run(f"{command}sum: 5\nend\n{command}sum: 5\n…\n")
        with pytest.raises(AssertionError, match="the page shows"):
            reader.run(f"{command}{sample}\n")


@pytest.mark.slow
def test_a_command_of_a_block_or_a_sentence_must_run_or_have_a_reason(tmp_path: Path) -> None:
    page = tmp_path / "page.md"
    page.write_text("`rafthttp status` is a name. Run `make docs`.\n```console\n$ true\n```\n")
    excused = {"make docs": "a reason"}
    with follow(str(page), not_run=excused) as reader:
        reader.enter("true")
    with pytest.raises(AssertionError, match="'true'"), follow(str(page), not_run=excused):
        pass
    with pytest.raises(AssertionError, match="'make docs'"), follow(str(page)) as reader:
        reader.enter("true")


async def test_python_may_await_and_use_given_names() -> None:
    page = await run_python("import asyncio\nanswer = await asyncio.sleep(0, base + 1)", base=1)
    assert page.answer == 2
