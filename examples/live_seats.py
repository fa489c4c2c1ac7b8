"""A page that shows at once which seats are taken, whoever books them on whatever process.

    uvicorn --app-dir examples live_seats:app

Open http://127.0.0.1:8000 in two windows, and click on a seat.
"""

from collections.abc import AsyncIterator
from typing import Annotated

from fastapi import FastAPI, Header, HTTPException
from fastapi.responses import HTMLResponse
from fastapi.sse import EventSourceResponse, ServerSentEvent

from rafthttp import Node, StateMachine, command

PAGE = """
<!doctype html><title>Seats</title><p id=seats></p>
<script>
  for (const seat of ["A1", "A2", "A3", "B1", "B2", "B3"]) {
    const button = document.createElement("button")
    button.id = button.textContent = seat
    button.onclick = () => fetch(`/seats/${seat}?user=somebody`, {method: "POST"})
    document.getElementById("seats").append(button)
  }
  function listen() {
    const source = new EventSource("/live")
    source.onmessage = event => {
      for (const seat of JSON.parse(event.data)) document.getElementById(seat).disabled = true
    }
    // The browser reconnects after a lost connection, but gives up after a status such as 503.
    source.onerror = () => {
      if (source.readyState === EventSource.CLOSED) setTimeout(listen, 1000)
    }
  }
  listen()
</script>
"""


class Seats(StateMachine):
    taken: dict[str, str]

    @command
    def book(self, seat: str, user: str) -> None:
        if seat in self.taken:
            raise HTTPException(409, f"{seat} is taken")
        self.taken[seat] = user


node = Node(Seats)
app = node.mount(FastAPI())


@app.post("/seats/{seat}")
async def book(seat: str, user: str) -> None:
    await node.call(Seats.book, seat, user)


@app.get("/", response_class=HTMLResponse)
async def page() -> str:
    return PAGE


@app.get("/live", response_class=EventSourceResponse)
async def live(
    last_event_id: Annotated[int | None, Header()] = None,
) -> AsyncIterator[ServerSentEvent]:
    async for change in node.changes(after=last_event_id):
        taken = [change.arguments["seat"]] if change.command == "book" else list(node.state.taken)
        yield ServerSentEvent(id=str(change.index), data=taken)
