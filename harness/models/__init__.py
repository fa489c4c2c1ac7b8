"""Models of the read leases and of readmission, and their search with the model checker Spin.

The rules were transcribed from the code by hand. Nothing ties the models to it, so change both.
"""
