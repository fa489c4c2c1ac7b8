"""Each run happens on one host, in its member process."""

from datetime import datetime

from django.conf import settings
from theatre.raft import Seats, client, node

from rafthttp import Lock
from seats.models import Sales


@node.job(every=settings.SALES_EVERY_SECONDS)
def record_sales(lock: Lock, due: datetime) -> None:
    sold = len(client.call(Seats.bookings))
    # A run can happen twice, so `due` is the key.
    Sales.objects.update_or_create(time=due, defaults={"sold": sold})
