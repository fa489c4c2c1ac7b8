"""The `wsgi.py` of `local_urls.py`."""

from django.core.wsgi import get_wsgi_application
from local_caches import node

application = node.wsgi(get_wsgi_application())
