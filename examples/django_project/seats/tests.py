from datetime import UTC, datetime
from io import StringIO
from unittest.mock import Mock

from django.core import mail
from django.core.management import call_command
from django.test import TransactionTestCase
from theatre.raft import Seats, client, node

from seats.jobs import record_sales
from seats.models import Sales


class SeatsTest(TransactionTestCase):
    def setUp(self) -> None:
        self.enterContext(node)  # a fresh state for each test, in memory
        client.call(Seats.book, "A1", "ada")

    def test_a_seat_is_sold_once(self) -> None:
        self.assertContains(self.client.post("/seats/A1?user=bob"), "taken", status_code=409)
        self.assertContains(self.client.post("/seats/A2?user=bob"), "bob")
        assert self.client.get("/seats").json() == {"A1": "ada", "A2": "bob"}

    def test_a_ticket_is_sent_once(self) -> None:
        assert self.client.post("/tickets/A1").json() == {"sent": True}
        assert self.client.post("/tickets/A1").json() == {"sent": False}
        assert [message.to for message in mail.outbox] == [["ada@example.com"]]

    def test_a_released_seat_is_free(self) -> None:
        call_command("release", "A1", stdout=StringIO())
        assert client.call(Seats.bookings) == {}

    def test_a_repeated_run_records_the_sales_once(self) -> None:
        due = datetime(2030, 1, 1, tzinfo=UTC)
        record_sales(Mock(), due)
        record_sales(Mock(), due)
        assert list(Sales.objects.values_list("time", "sold")) == [(due, 1)]
