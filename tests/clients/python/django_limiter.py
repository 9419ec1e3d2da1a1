"""django-ratelimit on Django's cache: `django_limiter.py HOST:PORT …`."""

import django
from django.conf import settings
from django.http import HttpRequest
from django_ratelimit.decorators import ratelimit
from django_ratelimit.exceptions import Ratelimited
from nodes import NODES, AnyNode, check_limit_through_kill, client, port

LIMIT = 20
# The windows have fixed ends, and this run must not meet one.
DAYS = 3650

cache = {
    "BACKEND": "django.core.cache.backends.redis.RedisCache",
    "LOCATION": "redis://{}:{}".format(*NODES[0]),
    "OPTIONS": {"connection_class": AnyNode},
}
settings.configure(CACHES={"default": cache})
django.setup()


@ratelimit(key="header:x-user", rate=f"{LIMIT}/{DAYS}d")
def view(request):
    return True


def is_allowed(user):
    request = HttpRequest()
    request.method = "GET"
    request.META["HTTP_X_USER"] = user
    try:
        return view(request)
    except Ratelimited:
        return False


check_limit_through_kill(is_allowed, LIMIT)
server = client()
days = [round(server.ttl(key) / 86_400) for key in server.scan_iter(":1:rl:*")]
assert days == [DAYS, DAYS], days
print(f"{LIMIT} requests of each user; now on port {port(server)}")
