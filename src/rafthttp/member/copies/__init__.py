"""Keeps the copy of each member right: checks replays, judges differences, repairs, snapshots."""
