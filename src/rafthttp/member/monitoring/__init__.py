"""What operators are shown: the report of each member, and the overview of all."""
