"""The servers of the command line, and a connection of redis-py to any of them."""

import sys
import time

import redis

NODES = [(host, int(port)) for host, port in (node.split(":") for node in sys.argv[1:] if ":" in node)]


class AnyNode(redis.Connection):
    """Connects to the first server that answers, from number `first` on."""

    def __init__(self, first=0, **options):
        super().__init__(**options)
        self.nodes = NODES[first:] + NODES[:first]

    def connect_check_health(self, **options):
        for host, port in self.nodes:
            self.host, self.port = host, port
            try:
                return super().connect_check_health(**options)
            except redis.ConnectionError as error:
                failed = error
        raise failed


def client():
    pool = redis.ConnectionPool(connection_class=AnyNode, decode_responses=True)
    return redis.Redis(connection_pool=pool)


def port(client):
    return client.info("server")["tcp_port"]


def check_limit_through_kill(is_allowed, limit):
    """`is_allowed(user)` has to allow `limit` requests of a user, also if the leader is killed."""
    observer = client()
    assert all(is_allowed("patient") for _ in range(limit // 2))
    print("kill", flush=True)
    allowed, answered, failed, has_moved = 0, 0, 0, False
    while not has_moved or answered <= limit:
        try:
            allowed += is_allowed("eager")
            answered += 1
            has_moved = port(observer) != NODES[0][1]
        except redis.RedisError as error:
            print("retry after", error)
            failed += 1
            time.sleep(0.05)
    # A request without a reply may have counted, also one that redis-py has repeated by itself.
    assert limit - failed - 1 <= allowed <= limit, f"{allowed} allowed, {failed} failed"
    rest = [is_allowed("patient") for _ in range(limit)]
    assert rest == [at < limit - limit // 2 for at in range(limit)], rest
