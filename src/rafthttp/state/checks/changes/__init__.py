"""Find where a method changes the state, and where it can raise after that.

`statements` and `expressions` walk through the method and the application's helpers, and leave
their findings on a `trail`. They follow each branch once and each loop twice. `parts` knows which
objects belong to the state. `forms` and `constants` recognize code that only seems wrong.
"""
