"""Let a bundle stand in for the new interpreter in which a member tries a migration."""


def _run_trial_if_asked() -> None:
    # This file shares its global names with the program's script.
    import sys

    from rafthttp.support import frozen

    frozen.takes_trial_argument = True
    if sys.argv[1:] == [frozen.TRIAL_ARGUMENT]:
        from rafthttp.member.releases.fresh_process import main

        main()  # it ends the process


_run_trial_if_asked()
del _run_trial_if_asked
