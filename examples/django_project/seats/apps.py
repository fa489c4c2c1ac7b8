from importlib import import_module

from django.apps import AppConfig


class SeatsConfig(AppConfig):
    name = "seats"

    def ready(self) -> None:
        import_module("seats.jobs")  # only now, because it imports models
