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
It needs uvicorn for an ASGI application, and gunicorn for a WSGI application.
The extra `dev` installs both. The cluster uses your default secret, so your
other commands on this machine reach it with `--url` alone."""

_PAUSE: Final = """\
Every command of your `StateMachine` then fails with `PausedError`, so that
you can deploy a higher `version`. The activation of the new release ends the
pause, and so does `rafthttp release resume`. In the key-value service, a
pause refuses writes, and reads that meet a key whose time has passed.

The command first waits until each member has caught up, and until the state of
a restarted member has been compared. Commands and tasks go on meanwhile. It
returns once each member has a snapshot with the last command. You can repeat
it safely, which completes missing snapshots. A member that was away, or is
new, takes its snapshot by itself.

With `--drain`, no task or job begins from now until the pause ends. The pause
begins once the running ones have ended, or after `--drain-timeout`. A line on
stderr names those that the command waits for. The tasks of Celery and Django
are not drained. During a plain pause, a run that waits for a command cannot
end, so resume before you drain.

The exit code says what to do next:

- 0: The cluster is paused, and drained if you asked for that. Deploy now.
- 1 or 3: This command has not paused the cluster, and has left no drain. A
  member is silent, was not ready in time, or withholds a copy that differs.
  Or an earlier deployment is unfinished, and its activation would end the
  pause at once. Or the cluster has no leader, or no `StateMachine`.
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
failed trial, and 4 after `--timeout`. The release may then still become
active.

The checksum in the release's name covers your types, the signatures of
commands, marks, and the source of migrations, converters and their helpers.
It ignores the bodies of commands, comments, formatting and the version of
Python. A process that has only `.pyc` files shows a different checksum."""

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

_ACTIVATE: Final = """\
All members must answer, and run the same program. The command also repeats a
failed trial at once.

With `--without-trial`, the other members still make their trials, and a
failed one still prevents the activation. If none makes one, each migration
counts as having changed every value of a waiting task. A member that cannot
fork makes its trial in a new interpreter, which must be able to import your
class from its module."""

_HOLD: Final = """\
Each member stores the hold in its data directory, or in memory if it has
none. The leader passes it on to members that were down, are new, or have lost
their disk. Backups do not include it, and it never delays a cluster's first
activation.

To end a hold while no member runs, run `rafthttp release activate --force
--data-dir DIR` for each stopped member."""

_QUEUE_SHOW: Final = """\
An ellipsis stands for the rest of a long value. `***` stands for a secret,
even where the error or another argument repeats it. These count as secrets:

- pydantic's `SecretStr`, `SecretBytes`, `Secret[T]` and `PaymentCardNumber`,
  with their subclasses, at any depth.
- Arguments, fields, keys and headers with a name such as `password`, `token`,
  `api_key` or `Authorization`, and passwords in URLs.
- Whatever a Celery task's `argsrepr` and `kwargsrepr` leave out.
- Values that may hide a secret: a model's field that only its own serializer
  can write, and texts in a named tuple from `self.enqueue`.
- The text of the error, if the command cannot search all arguments, as with
  Celery's compressions `brotli` and `zstd`.

With `--raw` and `--json`, the exact bytes are in `body_base64`.

A message with `report` after its state (`is_report` in JSON) is not one that
you sent. When a task of Celery or Django becomes a dead letter, this message
asks the next worker to mark the result as failed. The task itself does not
run again, and `rafthttp queue list` does not count the report as waiting."""

_DUMP: Final = """\
The output has the fields of the active release, with each item on a line of
its own. The key-value service has its keys in the field `values`. The cache,
queues, locks, jobs and the state of an `FSM` are not shown. The state is
unpacked into a temporary file, in `TMPDIR` if that is set, or on Linux in
memory if no directory is writable.

Secrets are masked as in `rafthttp queue show`. A field with a name such as
`api_keys` is masked as a whole, and so is a model's field that only its own
serializer can write.

- An object has all its attributes, by their names in Python, and no class.
- A dictionary's key that is not text has its JSON as text. If two keys look
  the same, the later one ends in `#2`. A `SortedDict` may be unsorted.
- An enum is its value, or its name if the value is not a number, text, bytes
  or `None`.
- Dates, times and durations are text in ISO 8601, with a `ZoneInfo` in
  brackets. Decimals, fractions, complex numbers, UUIDs, paths, addresses,
  NaN, infinities and integers beyond 64 bits are text, too. Beyond 4,300
  digits, an integer is hexadecimal.
- Bytes that are not UTF-8 are `{"$base64": TEXT}`, and text with surrogates
  is `{"$escaped": TEXT}`, in Python's encoding `unicode_escape`.
- An object in several places is written in each. If it is part of a cycle, or
  has more than 1,000 values or 10 levels, other places have its path, as in
  `{"$see": ["orders", "7"]}`, which jq's `getpath` follows. Values at the
  100th level, and keys of that kind, are in the list `$more`."""

_CACHE_GET: Final = """\
It never unpickles, and changes neither the ttl nor the order of eviction.
Like `delete`, it exits with 1 if the key is missing, and a client key is
enough for it. If the URL ends in `/APP`, you can omit `@APP` from the
namespace.

With `--json`, the exact value is in `value_base64`, and `ttl` is in seconds,
or null for ever."""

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
    "release activate": _ACTIVATE,
    "release hold": _HOLD,
    "queue show": _QUEUE_SHOW,
    "dump": _DUMP,
    "cache get": _CACHE_GET,
    "serve": _SERVE,
    "cluster": "With `--data-dir DIR`, the secret is in `DIR/secret`. On Windows, it needs WSL.",
    "kv put": _CONDITION,
    "kv delete": _CONDITION,
}
"""By the name of the command."""
