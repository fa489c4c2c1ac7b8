"""The `wsgi.py` of `limited_django.py`."""

from django.core.wsgi import get_wsgi_application

from rafthttp import Node

node = Node()
application = node.wsgi(get_wsgi_application())
