"""Judge some waits with release 0.11: `python -m harness.state.pairs.waits_in_0_11 FILE`.

The file has the waits as JSON, and the output has their outcomes. The module `typed_members` of
that release's harness must be on the path.
"""

import importlib
import json
import sys
from pathlib import Path

from harness.state.pairs.wait_oracle import Product, judge_wait
from harness.state.pairs.waits import Wait


def main():
    """Print the outcomes."""
    arguments = importlib.import_module("rafthttp.features.queues.arguments")
    product = Product(
        importlib.import_module("typed_members").Members,
        arguments.write_broadcast,
        arguments.build_value_reader,
        stamp_of=lambda _: (),
        warnings_of=lambda _: [],
        warn_at_start=lambda _: [],
    )
    waits = map(Wait._make, json.loads(Path(sys.argv[1]).read_text()))
    json.dump([judge_wait(wait, product) for wait in waits], sys.stdout)


if __name__ == "__main__":
    main()
