"""Measurements other than the rate of commits: one module for each.

Each has `measure(quick, directory) -> Figure`, and runs alone as `python -m bench.figures.NAME`.
`make bench MAIN=1` calls `measure_briefly` instead, if the module has it.
"""
