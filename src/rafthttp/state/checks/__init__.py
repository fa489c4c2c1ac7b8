"""Find ordinary mistakes in the source of commands and queries, before a member applies anything.

`start` refuses a class for what two checks find. `determinism` finds the clocks and random sources
that a command names. `changes` finds a command that can raise after a change, and a query that
changes the state. Both get their source from `functions`. They run the imports that the checked
code would run, and no other code of the application.

The rule for clocks is plain, and refuses even a harmless use. `changes` guesses, so there a miss is
better than a false alarm.
"""
