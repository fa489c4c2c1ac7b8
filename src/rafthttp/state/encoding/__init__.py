"""Turns the class of a state machine into a schema, and its calls and results into bytes."""
