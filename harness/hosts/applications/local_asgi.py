"""The `asgi.py` of `local_urls.py`."""

from django.core.asgi import get_asgi_application
from local_caches import node

application = node.mount(get_asgi_application())
