"""A generator of types. It nests the forms of annotations at random, around one *leaf*.

`nestings` has the forms, `leaves` what stands inside them and how a release changes it, `programs`
writes a state machine for both, and `oracle` judges what the library does with it.
"""
