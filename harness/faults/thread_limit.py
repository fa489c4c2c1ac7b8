"""Let the system refuse threads, as it does at a limit for memory or processes."""

import threading


def refuse_threads(monkeypatch, name_prefix, count):
    """Refuse the next `count` threads whose names begin so. Return the list that gets the names."""
    refused = []
    start = threading.Thread.start

    def start_or_refuse(thread):
        if thread.name.startswith(name_prefix) and len(refused) < count:
            refused.append(thread.name)
            raise RuntimeError("can't start new thread")
        start(thread)

    monkeypatch.setattr(threading.Thread, "start", start_or_refuse)
    return refused
