"""The FastAPI service whose processes are the members: `uvicorn service:app`."""

from fastapi import FastAPI
from invoices import Invoices, write_invoice

from rafthttp import Node

node = Node(Invoices)
app = node.mount(FastAPI())


@app.post("/invoices/{customer}")
async def invoice(customer: str) -> dict[str, int]:
    async with node.lock("invoices") as lock:
        number = await node.call(Invoices.next_number)
        await lock.to_thread(write_invoice, number, customer, lock.fence)
    return {"number": number}
