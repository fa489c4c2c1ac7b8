"""Run the code blocks of the documentation in tests.

A test takes a block from its page with `block` or `blocks`, and then runs it: Python with
`run_python`, a `console` block with a `Terminal`. It compares sample output with real output by
`assert_shows`. `tests/docs/test_every_block.py` fails for each block that no test takes.
"""

from harness.pages.markdown import ROOT, assert_shows, block, blocks, rows
from harness.pages.python import run_python
from harness.pages.terminal import Terminal

__all__ = ["ROOT", "Terminal", "assert_shows", "block", "blocks", "rows", "run_python"]
