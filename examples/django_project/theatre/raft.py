"""The shared state. Views, jobs and management commands import it from here."""

from rafthttp import Client, Node, StateMachine, command, query


class SeatTakenError(Exception):
    pass


class Seats(StateMachine):
    taken: dict[str, str]

    @command
    def book(self, seat: str, user: str) -> None:
        if seat in self.taken:
            raise SeatTakenError(f"{seat} is taken")
        self.taken[seat] = user

    @command
    def release(self, seat: str) -> str | None:
        return self.taken.pop(seat, None)

    @query
    def bookings(self) -> dict[str, str]:
        return self.taken

    @query
    def owner(self, seat: str) -> str | None:
        return self.taken.get(seat)


node = Node(Seats)
client = Client(node)
