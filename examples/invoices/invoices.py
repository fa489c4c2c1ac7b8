"""The state that all programs in this directory share: a counter of invoices.

Each program writes an invoice under the same lock, so the file has them in the order of their
numbers. See docs/state/clients.md.
"""

from rafthttp import StateMachine, command, query


class Invoices(StateMachine):
    issued: int

    @command
    def next_number(self) -> int:
        self.issued += 1
        return self.issued

    @query
    def count(self) -> int:
        return self.issued


def write_invoice(number: int, customer: str, fence: int) -> None:
    """Stands for a system outside the cluster that only one process at a time may use."""
    with open("invoices.txt", "a") as file:
        print(number, fence, customer, file=file)
