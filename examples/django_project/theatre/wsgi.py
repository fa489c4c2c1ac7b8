"""What `runserver` and `gunicorn theatre.wsgi` serve: the site, and /raft for the other hosts."""

import os

from django.core.wsgi import get_wsgi_application

from theatre.raft import node

os.environ.setdefault("DJANGO_SETTINGS_MODULE", "theatre.settings")

application = node.wsgi(get_wsgi_application())
