"""What a frozen program can start in place of an interpreter. Its `sys.executable` is itself."""

TRIAL_ARGUMENT = "--rafthttp-trial"
"""With only this argument, the program tries a migration, and runs none of its own script."""

takes_trial_argument = False
"""The run-time hook in `rafthttp.pyinstaller` sets this. Other freezers have no such hook."""
