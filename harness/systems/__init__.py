"""Other systems than the one that runs the tests, for the wide part `systems`."""
