"""A Flask view: `RAFTHTTP_MEMBERS=127.0.0.1:8000 gunicorn -w 4 -b 127.0.0.1:8001 flask_app:app`."""

from flask import Flask
from invoices import Invoices, write_invoice

from rafthttp import Client

app = Flask(__name__)
client = Client()


@app.post("/invoices/<customer>")
def invoice(customer: str) -> dict[str, int]:
    with client.lock("invoices") as lock:
        number = client.call(Invoices.next_number)
        write_invoice(number, customer, lock.fence)
    return {"number": number}
