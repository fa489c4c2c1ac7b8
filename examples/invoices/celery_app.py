"""A Celery task.

RAFTHTTP_MEMBERS=127.0.0.1:8000 celery -A celery_app worker
celery -A celery_app call celery_app.invoice --args '["ann"]'
"""

from pathlib import Path

from celery import Celery
from invoices import Invoices, write_invoice

from rafthttp import Client

# A directory is the broker, so that the example needs no other server.
Path("queue").mkdir(exist_ok=True)
app = Celery(broker="filesystem://")
app.conf.broker_transport_options = {"data_folder_in": "queue", "data_folder_out": "queue"}
client = Client()


@app.task
def invoice(customer: str) -> None:
    with client.lock("invoices") as lock:
        # Celery may deliver a task twice. With its id as the key, it gets the same number again.
        number = client.call_once(f"task/{invoice.request.id}", Invoices.next_number)
        write_invoice(number, customer, lock.fence)
