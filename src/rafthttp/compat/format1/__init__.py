"""Format 1: values as msgspec and pydantic write and validate them. It is frozen.

It reads the logs and snapshots of earlier releases, and answers their clients. It also writes, as
long as a member runs such a release. Its bytes must stay those of that release.

Other packages use only the names below, through `state.encoding.format1`. None of them warns,
because a program does not choose the format of its cluster.
"""

from rafthttp.compat.format1.change import FormatChange as FormatChange
from rafthttp.compat.format1.fields import OldFields as OldFields
from rafthttp.compat.format1.methods import encode_request as encode_request
from rafthttp.compat.format1.methods import old_method as old_method
from rafthttp.compat.format1.rules import OldCallRules as OldCallRules
from rafthttp.compat.format1.rules import OldRules as OldRules
from rafthttp.compat.format1.shapes import why_unfit as why_unfit
