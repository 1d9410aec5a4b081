"""Standard Django and Celery settings for Redis. REDIS_URL points to a kvstore gateway."""

import os
import secrets

REDIS_URL = os.environ.get("REDIS_URL", "redis://127.0.0.1:6379")
# As with Redis, this limits how long a request waits in an outage.
SOCKET_TIMEOUT_S = 150

SECRET_KEY = os.environ.get("SECRET_KEY") or secrets.token_urlsafe()
ALLOWED_HOSTS = ["localhost", "127.0.0.1"]
ROOT_URLCONF = "shop.views"
MIDDLEWARE = ["django.contrib.sessions.middleware.SessionMiddleware"]

CACHES = {
    "default": {
        "BACKEND": "django.core.cache.backends.redis.RedisCache",
        "LOCATION": f"{REDIS_URL}/0",
        "OPTIONS": {"socket_timeout": SOCKET_TIMEOUT_S},
    }
}
# kvstore neither evicts nor loses keys, so sessions need no database behind the cache.
SESSION_ENGINE = "django.contrib.sessions.backends.cache"

# Celery uses a separate database, because cache.clear() empties the cache's database.
CELERY_BROKER_URL = CELERY_RESULT_BACKEND = f"{REDIS_URL}/1"
CELERY_BROKER_TRANSPORT_OPTIONS = {"socket_timeout": SOCKET_TIMEOUT_S}
CELERY_REDIS_SOCKET_TIMEOUT = SOCKET_TIMEOUT_S
CELERY_TASK_ACKS_LATE = True
