"""Sessions: a command that is sent more than once is applied once (docs/internals/sessions.md).

- `client` numbers the commands of this process.
- `attempts` decides whether a call is sent again, and what its outcome is.
- `pause_wait` tells a task's or job's runner that a call waits for the end of a pause.
- `patience` says how long a call waits, and repeats the calls of a task through an outage.
- `envelope` defines the bytes that carry the number in the log.
- `table` remembers on every replica which numbers were applied, and with which answers.
- `fsm` puts the table in front of the application's state machine.

The package builds on `raft`, and does not know HTTP.
"""
