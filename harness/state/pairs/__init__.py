"""Two matrices of programs, whose releases change a class or a type.

A *cell* is one choice on each axis of a matrix. Both share their `classes` and `retypings`.

- `cells` lets a new program take over the state of an old one. `programs` writes the two, and
  `oracle` compares what they store.
- `waits` lets a value wait while releases become active, and `wait_oracle` reads it afterwards.
"""
