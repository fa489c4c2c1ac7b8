"""The Celery application and its task."""

from asgiref.sync import async_to_sync
from celery import Celery
from channels.layers import get_channel_layer

import rafthttp.contrib.celery  # noqa: F401 - registers rafthttp://

app = Celery("chat", broker="rafthttp://", backend="rafthttp://")


@app.task
def count_words(text):
    count = len(text.split())
    message = {"type": "said", "name": "worker", "text": f"{count} words"}
    async_to_sync(get_channel_layer().group_send)("room", message)
    return count
