"""Find the clocks and random sources that a command names, itself or in the code that it names.

The check follows no value, so it cannot lose one. `search` goes from function to function. `uses`
lists the names in one function, except those that only serve a logger, and `objects` finds what
they stand for. `constructors` knows what a class runs when it is called, and `sources` the clocks.
"""
