"""Write the application's fields in a snapshot as JSON. The active schema replaces its classes.

This package imports neither the application nor pydantic.
"""
