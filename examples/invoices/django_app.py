"""A Django view: `RAFTHTTP_MEMBERS=127.0.0.1:8000 gunicorn -b 127.0.0.1:8002 django_app:app`."""

from django.conf import settings
from django.core.wsgi import get_wsgi_application
from django.http import HttpRequest, JsonResponse
from django.urls import path
from django.views.decorators.http import require_POST
from invoices import Invoices, write_invoice

from rafthttp import Client

client = Client()


@require_POST
def invoice(request: HttpRequest, customer: str) -> JsonResponse:
    with client.lock("invoices") as lock:
        number = client.call(Invoices.next_number)
        write_invoice(number, customer, lock.fence)
    return JsonResponse({"number": number})


# A project has these lines in urls.py, settings.py and wsgi.py.
urlpatterns = [path("invoices/<customer>", invoice)]
settings.configure(ROOT_URLCONF=__name__, ALLOWED_HOSTS=["127.0.0.1", "localhost"])
app = get_wsgi_application()
