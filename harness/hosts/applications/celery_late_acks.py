"""The application `celery_tasks`, in which acks wait for an hour instead of some milliseconds."""

from celery_tasks import app, work

from rafthttp.features.queues import late_acks

late_acks.GATHER_SECONDS = 3600


@app.task(name="work_once", acks_late=False)
def work_once(text: str) -> str:
    """Do as `work`, but never run twice."""
    return work(text)
