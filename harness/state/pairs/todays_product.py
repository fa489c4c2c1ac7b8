"""`TODAY`: what `judge_wait` needs of this checkout."""

from harness.state.pairs.wait_oracle import Product
from harness.state.typed_members import Members
from rafthttp.features.queues.broadcast_values import build_value_reader, write_broadcast
from rafthttp.state.replica.stored_log import warn_of_task_marks

TODAY = Product(
    Members,
    write_broadcast,
    build_value_reader,
    stamp_of=lambda fsm: (fsm.task_version,),
    warnings_of=lambda result: result.warnings,
    warn_at_start=lambda fsm: warn_of_task_marks(fsm, is_brief=True),
)
