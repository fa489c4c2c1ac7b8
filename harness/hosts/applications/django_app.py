"""The `wsgi.py` of the Django project."""

import os

from django.core.wsgi import get_wsgi_application
from shared import node

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "django_settings")

application = node.wsgi(get_wsgi_application())
