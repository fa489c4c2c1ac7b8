"""The programs that have written the archives, and that open them; see `run.py`.

The archives depend on their classes and commands, so those must stay as they are. Give a new
feature a new *part*: a program uses only the parts that its archive lists. The actions are:

- `write_first` and `write_second` make the data. A snapshot is taken between them.
- `read` returns all that they have stored, and changes nothing of it.
- `add` writes something else, and returns how often it has been called on these data.
- `finish` runs what waits, such as tasks, and returns the outcome.
- `snapshot` and `backup` do what they say. Without `data`, a start restores the backup.

Those that only open data of one early release cannot write.
"""
