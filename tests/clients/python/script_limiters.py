"""Rate limiters that use scripts: `script_limiters.py LIBRARY HOST:PORT …`."""

import socket
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis
from nodes import NODES, AnyNode

LIMIT = 600
WORKERS = 6
# The windows of django-ratelimit have fixed ends, and this run must not meet one.
DAYS = 3650


def pool(first):
    return redis.ConnectionPool(connection_class=AnyNode, first=first)


def django_redis():
    import django
    from django.conf import settings
    from django.http import HttpRequest
    from django_ratelimit.core import is_ratelimited

    # The backend shares one pool, whose connections begin with each server in turn.
    class NextNode(AnyNode):
        count = 0

        def __init__(self, **options):
            NextNode.count += 1
            super().__init__(first=NextNode.count % len(NODES), **options)

    cache = {
        "BACKEND": "django_redis.cache.RedisCache",
        "LOCATION": "redis://{}:{}".format(*NODES[0]),
        "KEY_PREFIX": "django-redis",
        "OPTIONS": {"CONNECTION_POOL_KWARGS": {"connection_class": NextNode}},
    }
    settings.configure(CACHES={"default": cache})
    django.setup()

    def is_allowed():
        return not is_ratelimited(HttpRequest(), "django-redis", key=lambda *_: "user", rate=f"{LIMIT}/{DAYS}d", increment=True)

    return [is_allowed], None


def limits():
    from limits import RateLimitItemPerHour, storage, strategies

    stores = [storage.RedisStorage("redis://", connection_pool=pool(first), key_prefix="limits") for first in range(len(NODES))]
    item = RateLimitItemPerHour(LIMIT)
    # The second strategy renames keys, and computes with their lifetimes.
    sliding = strategies.SlidingWindowCounterRateLimiter(stores[1])
    assert [sliding.hit(RateLimitItemPerHour(3), "sliding") for _ in range(5)] == [True] * 3 + [False] * 2
    limiters = [strategies.FixedWindowRateLimiter(store) for store in stores]
    return [lambda limiter=limiter: limiter.hit(item, "user") for limiter in limiters], stores[1].reset


def flask_limiter():
    from flask import Flask
    from flask_limiter import Limiter

    limiters = []

    def application(first):
        app = Flask(__name__)
        app.testing = True  # An error reaches the worker.
        options = {"connection_pool": pool(first)}
        limit = [f"{LIMIT} per hour"]
        limiters.append(Limiter(lambda: "user", app=app, default_limits=limit, storage_uri="redis://", storage_options=options))
        app.add_url_rule("/", "index", lambda: "")
        return lambda: {200: True, 429: False}[app.test_client().get("/").status_code]

    return [application(first) for first in range(len(NODES))], limiters[1].reset


def is_leader_up():
    with socket.socket() as probe:
        return probe.connect_ex(NODES[0]) == 0


def work(is_allowed):
    refusals = 0
    while refusals < 5:
        try:
            if is_allowed():
                passed.append(1)
            else:
                refusals += 1
        except redis.RedisError as error:
            print("retry after", error)
            failed.append(1)
            time.sleep(0.05)
        time.sleep(0.01)


checks, reset = {"django-redis": django_redis, "limits": limits, "Flask-Limiter": flask_limiter}[sys.argv[1]]()
passed, failed = [], []
with ThreadPoolExecutor(WORKERS) as executor:
    workers = [executor.submit(work, checks[at % len(checks)]) for at in range(WORKERS)]
    while len(passed) < LIMIT // 10 and not any(worker.done() for worker in workers):
        time.sleep(0.001)
    print("kill", flush=True)
    while is_leader_up():
        time.sleep(0.001)
    before = len(passed)
    for worker in workers:
        worker.result()
assert before < LIMIT, "the leader was killed too late"
# A request without a reply may have counted, also one that redis-py has repeated by itself.
assert LIMIT - len(failed) - WORKERS <= len(passed) <= LIMIT, f"{len(passed)} passed, {len(failed)} failed"
if reset:
    reset()
    assert checks[1](), "the limiter was not reset"
print(f"{len(passed)} passed a limit of {LIMIT}, {before} of them before the kill")
