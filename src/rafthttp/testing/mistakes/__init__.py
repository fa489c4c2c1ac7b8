"""Find mistakes by looking at what a test does with its nodes, for pytest's summary."""
