"""Find ordinary mistakes in the source of commands and queries, before a member applies anything.

`start` refuses a class for what two checks find. `determinism` follows clocks and random sources.
`changes` finds a command that can raise after a change, and a query that changes the state. Both
get their source from `functions`, and run no code of the application.

A miss is better than a false alarm, which would keep a right program from starting. So whatever
the source does not show counts as right, as with a table of functions or inside a library.
"""
