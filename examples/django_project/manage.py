#!/usr/bin/env python
"""A Django project that sells each seat once, with any number of workers and hosts.

python manage.py migrate
python manage.py runserver
curl -X POST 'http://127.0.0.1:8000/seats/A1?user=ada'
curl -X POST http://127.0.0.1:8000/tickets/A1
python manage.py release A1
python manage.py test

For three hosts, see docs/start/django.md.
"""

import os
import sys

from django.core.management import execute_from_command_line

if __name__ == "__main__":
    os.environ.setdefault("DJANGO_SETTINGS_MODULE", "theatre.settings")
    execute_from_command_line(sys.argv)
