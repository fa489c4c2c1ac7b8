"""The program of a task worker. It is that of a member process, under a name of its own.

A running supervisor of the previous release starts it by this name.
"""

from rafthttp.node.member_process.__main__ import main

if __name__ == "__main__":
    main()
