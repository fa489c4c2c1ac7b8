"""A desk whose tickets are added with keys. A later release renames and adds an attribute.

As a program, it is a client that prints the answer for each `KEY=TEXT` among its arguments.
"""

import sys
from typing import Annotated

from pydantic import BaseModel

from rafthttp import Client, Renamed, RequestReusedError, StateMachine, command

IS_RENAMED = False

if IS_RENAMED:

    class Ticket(BaseModel):
        title: Annotated[str, Renamed("subject")]
        stars: int = 0

else:

    class Ticket(BaseModel):
        subject: str


class Desk(StateMachine):
    count: int

    @command
    def add(self, ticket: Ticket) -> int:
        self.count += 1
        return self.count


def build_ticket(text):
    return Ticket(title=text) if IS_RENAMED else Ticket(subject=text)


if __name__ == "__main__":
    with Client(timeout=60) as client:
        for argument in sys.argv[1:]:
            key, _, text = argument.partition("=")
            try:
                print("answer", client.call_once(key, Desk.add, build_ticket(text)))
            except RequestReusedError:
                print("answer refused")
