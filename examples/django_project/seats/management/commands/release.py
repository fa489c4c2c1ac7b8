"""Uses the member of this host's web server, and never starts one."""

from typing import Any

from django.core.management.base import BaseCommand, CommandError, CommandParser
from theatre.raft import Seats, client


class Command(BaseCommand):
    help = "Put a booked seat on sale again."

    def add_arguments(self, parser: CommandParser) -> None:
        parser.add_argument("seat")

    def handle(self, *args: Any, **options: Any) -> str:
        seat: str = options["seat"]
        if (user := client.call(Seats.release, seat)) is None:
            raise CommandError(f"{seat} is not booked")
        return f"{user} no longer has {seat}"
