"""Commands and queries for the check at the start. A model has written and labelled them.

A name that begins with `wrong_` has a mistake, and one with `right_` has none. `right_on_purpose_`
keeps a change although it raises, as a count of failed logins does. `right_but_refused_` names a
clock or a random source whose value it never uses, which is the price of the plain rule.
"""
