"""The settings of the Django project."""

ROOT_URLCONF = "django_urls"
WSGI_APPLICATION = "django_app.application"
ALLOWED_HOSTS = ["127.0.0.1"]
SECRET_KEY = "only for tests"
