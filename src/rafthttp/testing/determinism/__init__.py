"""Find the commands of a test run that take a value from a clock or a random source.

A test has one copy of the state, so nothing compares what such a command does. While the tests run,
`summary` only notes which commands are called, and with which kinds of arguments. After the last
test, `flow` reads their source and that of the application's helpers. It names a command only if
such a value reaches what members compare: the state, a task, the result, or whether it raises.

Reading the source runs no code of the application, and the other ways have worse faults:

- A second run, as in `simulate`, would call the test's mocks again, and write its files twice. Even
  a forked child shares files and mapped memory. Two runs also agree under a frozen clock, and on
  `date.today()`.
- A profile function, as in `directories`, competes with profilers. It does not see the factories
  that pydantic and msgspec call from compiled code. Nor does it see where a value goes, so it
  cannot tell a timestamp in the state from one in a log line.
- A patched clock changes what the test tests.

The price is a miss wherever the source does not show what is called, as with a table of functions
or inside a library. What is unknown counts as the same on every member, because a false alarm would
teach users to ignore the summary.
"""
