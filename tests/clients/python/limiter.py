"""The rate limiter of the counter's README: `limiter.py HOST:PORT …`."""

import time

from nodes import check_limit_through_kill, client, port

LIMIT = 20
server = client()


def is_allowed(user, seconds=3600):
    key = f"limit:{user}"
    count, _ = server.pipeline().incr(key).expire(key, seconds, nx=True).execute()
    return count <= LIMIT


while is_allowed("brief", seconds=1):
    pass
window_end = time.monotonic() + 1.01
check_limit_through_kill(is_allowed, LIMIT)
time.sleep(max(0, window_end - time.monotonic()))
assert is_allowed("brief"), "the window has not ended"
assert 3000 < server.ttl("limit:patient") <= 3600
print(f"{LIMIT} requests in each window; now on port {port(server)}")
