"""The routes of `local_caches.py` in Flask."""

from flask import Flask, request
from local_caches import node, perform
from prometheus_client import generate_latest

app = Flask(__name__)
app.wsgi_app = node.wsgi(app.wsgi_app)


@app.post("/calls/<name>")
def calls(name):
    return perform(name, request.get_data())


@app.get("/metrics")
def metrics():
    return generate_latest(node.collector)
