"""A small feature outside `src`: texts that one process puts, and another waits for and takes."""
