"""The program of a task worker. It is that of a member process, under a name of its own.

If release 0.6 is installed again while `rafthttp worker` runs, this name is missing. Under the
common name, that release would start a second member.
"""

from rafthttp.node.member_process.__main__ import main

if __name__ == "__main__":
    main()
