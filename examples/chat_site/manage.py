#!/usr/bin/env python
"""A Django site with sessions, a Celery task and a chat, and without Redis.

pip install '../..[celery,channels,dev]'
uvicorn chat.asgi:application
celery -A chat.tasks worker

Run the last two in this directory, each in a terminal, and open http://127.0.0.1:8000 twice.
A message that begins with /count goes to the worker, which answers in the room.
"""

import sys

import chat  # noqa: F401 - names the settings
from django.core.management import execute_from_command_line

if __name__ == "__main__":
    execute_from_command_line(sys.argv)
