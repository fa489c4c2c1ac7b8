"""The routes of `shared.py` in Flask."""

import threaded
from flask import Flask, jsonify, request
from shared import describe_process, hold_the_gil, node

app = Flask(__name__)
app.wsgi_app = node.wsgi(app.wsgi_app)


@app.post("/call/<name>")
def call(name):
    return jsonify(threaded.call(name, request.get_data()))


@app.get("/count")
def count():
    return jsonify(threaded.call("count", b""))


@app.get("/process")
def process():
    return describe_process()


@app.post("/block/<seconds>")
def block(seconds):
    return jsonify(hold_the_gil(float(seconds)))


@app.post("/hold/<seconds>")
def hold(seconds):
    return jsonify(threaded.hold(float(seconds)))
