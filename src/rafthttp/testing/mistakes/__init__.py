"""Find mistakes by looking at the commands and queries that a test calls."""
