"""Django's settings for `session_app`.

The alias `members` reads locally unless `LOCAL_READS` in the environment is 0. The alias
`refreshing` has the same keys, and `REFRESH_AFTER`. The alias `redis` uses `REDIS_PORT`.
"""

import os

ALLOWED_HOSTS = ["127.0.0.1"]
CACHES = {
    "default": {"BACKEND": "django.core.cache.backends.dummy.DummyCache"},
    "members": {
        "BACKEND": "rafthttp.contrib.django.Cache",
        "OPTIONS": {"LOCAL_READS": os.environ["LOCAL_READS"] != "0"},
    },
    "refreshing": {"BACKEND": "rafthttp.contrib.django.Cache", "OPTIONS": {"REFRESH_AFTER": 60}},
    "redis": {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": f"redis://127.0.0.1:{os.environ['REDIS_PORT']}",
    },
}
# Those of `startproject`, without the two that need a database or templates.
MIDDLEWARE = [
    "django.middleware.security.SecurityMiddleware",
    "django.contrib.sessions.middleware.SessionMiddleware",
    "django.middleware.common.CommonMiddleware",
    "django.middleware.csrf.CsrfViewMiddleware",
    "django.middleware.clickjacking.XFrameOptionsMiddleware",
]
DEBUG_PROPAGATE_EXCEPTIONS = True  # gunicorn then logs why a step failed
ROOT_URLCONF = "bench.peers.session_app"
SECRET_KEY = "bench"
SESSION_ENGINE = "django.contrib.sessions.backends.cache"
