"""Run the code blocks of the documentation in tests.

A test takes a block from its page with `block` or `blocks`, and then runs it: Python with
`run_python`, a `console` block with a `Terminal`. It compares sample output with real output by
`assert_shows`. `tests/docs/test_every_block.py` fails for each block that no test takes.

The README, the tutorials and the guides for building each have a test that uses `follow`. Its
`Reader` has only what the page says, and must type every command of the page.
"""

from harness.pages.markdown import ROOT, assert_shows, block, blocks, inline, rows
from harness.pages.python import run_python
from harness.pages.reader import Reader, follow
from harness.pages.terminal import Terminal

__all__ = [
    "ROOT",
    "Reader",
    "Terminal",
    "assert_shows",
    "block",
    "blocks",
    "follow",
    "inline",
    "rows",
    "run_python",
]
