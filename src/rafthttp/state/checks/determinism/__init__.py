"""Find the commands that take a value from a clock or a random source.

`flow` reads the source of a command and of the application's helpers, with the `arguments` that its
annotations allow. It names a call only if its value reaches what members compare: the state, a
task, the result, or whether the command raises. So a command may log how long it took.
"""
