"""`Node`: a member of the cluster inside an application, and the processes that run it."""

from functools import partial
from typing import TYPE_CHECKING

from rafthttp.public_names import old_name

if not TYPE_CHECKING:  # otherwise type checkers accept every name
    __getattr__ = partial(old_name, __name__)
