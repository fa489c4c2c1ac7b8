"""The last two settings are those that would name Redis. Celery has its own in tasks.py."""

import os

SECRET_KEY = os.environ.get("DJANGO_SECRET_KEY", "django-insecure-for-development")
DEBUG = "DJANGO_SECRET_KEY" not in os.environ
ALLOWED_HOSTS = os.environ.get("DJANGO_ALLOWED_HOSTS", "localhost,127.0.0.1").split(",")

INSTALLED_APPS = ["channels", "chat"]
MIDDLEWARE = [
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
]
TEMPLATES = [{"BACKEND": "django.template.backends.django.DjangoTemplates", "APP_DIRS": True}]
ROOT_URLCONF = "chat.urls"
ASGI_APPLICATION = "chat.asgi.application"  # the Celery worker finds the node there

SESSION_ENGINE = "django.contrib.sessions.backends.cache"
CACHES = {"default": {"BACKEND": "rafthttp.contrib.django.Cache", "OPTIONS": {"REFRESH_AFTER": 60}}}
CHANNEL_LAYERS = {"default": {"BACKEND": "rafthttp.contrib.channels.Layer"}}
