"""Check that what clients saw is linearizable, and explain a history that is not."""
