"""Queues, the tasks of `Node.task` on them, and broadcasts (ADR 24)."""
