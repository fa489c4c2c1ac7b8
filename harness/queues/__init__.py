"""Copies of the queues' state, and sites with Celery."""
