"""redis-py against three servers: `redis_py.py HOST:PORT …`. `run` explains the steps."""

import time

import redis
from nodes import NODES, client, port

one, other = client(), client()
assert one.ping() and port(one) == NODES[0][1]

pipeline = one.pipeline(transaction=False)
for _ in range(100):
    pipeline.incr("py:pipeline")
pipeline.get("py:pipeline")
assert pipeline.execute() == [*range(1, 101), "100"]

transaction = one.pipeline()
transaction.set("py:a", 1).incrby("py:a", 9).get("py:a").get("py:none")
assert transaction.execute() == [True, 10, "10", None]

with one.pipeline() as transaction:
    transaction.watch("py:a")
    other.incr("py:a")
    transaction.multi()
    transaction.incr("py:a")
    try:
        transaction.execute()
        raise AssertionError("EXEC applied a transaction whose watched key had changed")
    except redis.WatchError:
        pass
    transaction.watch("py:a")
    value = int(transaction.get("py:a"))
    transaction.multi()
    transaction.set("py:a", value + 1)
    assert transaction.execute() == [True] and one.get("py:a") == "12"

# With its number in a session, an increment can be retried until it has a reply, and counts once.
session = one.execute_command("SESSION", "OPEN")
print("kill", flush=True)
number, moved = 0, False
while not moved or number < 100:
    try:
        reply = one.execute_command("SESSION", session, number + 1, "INCR", "py:once")
        number += 1
        assert reply == number, f"increment {number} has the reply {reply}"
        moved = port(one) != NODES[0][1]
    except redis.RedisError as error:
        print("retry after", error)
        time.sleep(0.05)
assert one.get("py:once") == str(number)
print(f"{number} increments counted once; now on port {port(one)}")
