"""`Program` starts, logs, signals and ends every program of the tests and benchmarks."""
