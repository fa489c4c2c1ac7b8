"""Functions that run on one process of the cluster at a time, with their schedules."""
