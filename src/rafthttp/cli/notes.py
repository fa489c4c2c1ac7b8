"""The paragraphs that end the help of a command.

The help prints them with these line breaks, and `docs/reference/commands.md` has them as Markdown.
"""

from typing import Final

_MEMBER: Final = """\
Once it runs, the member prints its data directory, its URL, and the
environment variables that your programs need. With `--log-format json`, these
are log lines.

Without `MODULE:NODE`, the member imports no application. Its default data
directory is `~/.local/state/raft-http/member-PORT`, and without `--members`
it runs alone. It uses the default secret only on a loopback address.

With `MODULE:NODE`, the options for id, addresses, data directory, secret and
TLS only set their environment variables, so an argument that your code passes
to `Node` overrides them. The options for a member without a module are then
an error that names the setting to use, and their variables are ignored.

With `COMMAND`, the exit code is that of the command. If a signal has ended
the command, it is 128 plus the signal's number.

On Windows, the member runs in this process, and nothing restarts it: after a
failure, the exit code is 1. `MODULE:NODE`, `COMMAND`, `--chdir` and
`--watchdog` need WSL."""

_DEV: Final = """\
It needs the extra `dev`. The cluster uses your default secret, so your other
commands on this machine reach it with `--url` alone."""

_PAUSE: Final = """\
Every command of your `StateMachine` then fails with `PausedError`, so that
you can deploy a higher `version`. The activation of the new release ends the
pause, and so does `rafthttp release resume`. In the key-value service, a
pause refuses writes, and reads that meet a key whose time has passed.

The command returns once each member has a snapshot with the last command. You
can repeat it safely, which completes missing snapshots. A member that was
away, or is new, takes its snapshot by itself.

With `--drain`, no task or job begins from now until the pause ends. The pause
begins once the running ones have ended, or after `--drain-timeout`. A line on
stderr names those that the command waits for. The tasks of Celery and Django
are not drained. During a plain pause, a run that waits for a command cannot
end, so resume before you drain.

The exit code says what to do next:

- 0: The cluster is paused, and drained if you asked for that. Deploy now.
- 1 or 3: This command has not paused the cluster, and has left no drain. A
  member is silent, or withholds a copy that differs. Or an earlier deployment
  is unfinished, and its activation would end the pause at once. Or the
  cluster has no leader, or no `StateMachine`.
- 4 or 130: The cluster may be paused or draining. The text names the members
  without a snapshot. Do not deploy yet. Repeat the command, which goes on
  with the same drain, or resume.
- 5: The cluster is paused, but the runs that the text names have not ended.
  They run until a deployment interrupts them, or their process was lost. They
  begin again after the pause, except a job with `retry=False` and a dead
  letter, which the text marks. Accept that, or resume and drain again, if
  needed for longer.

If the leader fails during a drain, the repetition names the runs that died
with it. Members remember lost runs only in memory, so a member that has since
started from a later snapshot cannot name them."""

_RESUME: Final = """\
Use it after a rollback, or if the release has changed nothing that needs an
activation. It also ends a drain. Without a pause or a drain, it does nothing,
and succeeds.

It refuses while the members try a migration, and while the `oldest` of a
member that answers, or of one of its workers, is above the active version. A
silent member never blocks it."""

_WAIT: Final = """\
It waits until all members run one release, that release is active, and no
pause is in effect. Then it prints the release. The exit code is 1 after a
failed trial, and 4 after `--timeout`."""

_STATUS: Final = """\
Only the members' health decides the exit code. If nothing listens at the
default address, and you give no token, the command also tries port 8100.

If you give a token, and the member runs inside your application, `--url` must
be the URL of the dashboard in that application."""

_JOB_RUN: Final = """\
`--wait` waits for the end of one attempt, and exits with 1 if that fails. If
no process begins the run within `--timeout`, the exit code is 4, and the run
stays requested."""

_SNAPSHOT: Final = """\
`--erase` exits with 3 if the member cannot catch up, and with 4 if its answer
is lost. `--all` begins with the leader, and `--timeout` counts for each
member. It ends with a table of the members that are done and those that are
not, even after Ctrl-C, and exits with 1 unless all are done.

`--json` prints these fields:

- Without `--erase`: `member`, `index` and `size_bytes`.
- With `--erase`, also `other_members` (addresses by id), `backups` and
  `other_files` (the first 50 paths of each), `backup_count`,
  `other_file_count`, `is_state_on_disk` and `is_shared_memory_cleared`.
- With `--all`: `is_complete` and `members`. Each of those has `member`,
  `address`, and either `erasure` with the fields above or the text `error`.
  The other is null."""

_RECOVER: Final = """\
It works for a member without an application, and for the key-value service if
its packages are installed. For your own state machine, call `recover_cluster`
from Python."""

_INSPECT: Final = """\
It checks all checksums. Run it as the owner of the directory. It refuses
another program's directory, such as that of a member in Go, and changes
nothing there."""

_SERVE: Final = """\
Without `--token-file`, `--allow`, `--tls-ca` or `--insecure`, it listens on
this machine only. It cannot join a cluster that runs `rafthttp member`. On
Windows, it needs WSL.

SIGTERM and Ctrl-C stop it within two seconds, with exit code 0.
`--hand-over 0` skips the change of leader. If it cannot write its data to
disk, it exits with 1."""

_CONDITION: Final = "If a condition fails, the exit code is 1."

NOTES: Final = {
    "member": _MEMBER,
    "reload": "It waits for the result. Run it as the same user as that process.",
    "dev": _DEV,
    "release pause": _PAUSE,
    "release resume": _RESUME,
    "release wait": _WAIT,
    "status": _STATUS,
    "job run": _JOB_RUN,
    "leave": "The last voter cannot leave. A `rafthttp serve` exits once it has left.",
    "recover": _RECOVER,
    "inspect": _INSPECT,
    "snapshot": _SNAPSHOT,
    "serve": _SERVE,
    "cluster": "With `--data-dir DIR`, the secret is in `DIR/secret`. On Windows, it needs WSL.",
    "kv put": _CONDITION,
    "kv delete": _CONDITION,
}
"""By the name of the command."""
