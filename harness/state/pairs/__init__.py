"""Two matrices of programs, whose releases change a class or a type.

A *cell* is one choice on each axis of a matrix. Both share their `classes` and `retypings`.

- `cells` compares an old and a new program before the new one is active. `programs` writes the
  two, and `oracle` compares what they answer and store.
- `waits` lets a value wait while releases become active, and `wait_oracle` reads it afterwards.
"""
