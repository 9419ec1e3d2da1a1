"""The disturbances of the soak. Each returns whether it has had the effect that it aims at.

Only node 3 is ever restarted, so the others show what a process accumulates.
"""

import itertools
from random import Random

from servers import SNAPSHOT_EVERY_BYTES, Cluster, Server

# The ids of the members that come and go. They determine ports.
GUESTS = itertools.cycle(range(4, 10_000))


def outrun(cluster: Cluster, random: Random, follower: Server) -> int:
    """Pauses a follower until it needs a snapshot. Returns how many it has restored before."""
    others = [it for it in cluster.founders if it is not follower]
    cluster.lead(random.choice(others))
    restored = follower.number("snapshot_restored")
    follower.pause()
    # Its socket still takes some entries.
    cluster.until_written(SNAPSHOT_EVERY_BYTES)
    last = cluster.leader.number("last")
    cluster.until("the logs are compacted",
                  lambda: all(it.number("log_first") > last for it in others))
    return restored


def flap(cluster: Cluster, random: Random) -> bool:
    follower = random.choice(cluster.founders)
    restored = outrun(cluster, random, follower)
    follower.resume()
    cluster.settle()
    return follower.number("snapshot_restored") > restored


def cut_transfer(cluster: Cluster, random: Random) -> bool:
    follower = random.choice(cluster.founders)
    restored = outrun(cluster, random, follower)
    last = cluster.leader.number("last")
    follower.resume()
    cluster.until("the transfer has begun",
                  lambda: follower.info("snapshot_receiving") or follower.number("applied") >= last)
    is_cut = bool(follower.info("snapshot_receiving")) and follower.number("snapshot_restored") == restored
    follower.pause()
    cluster.until_written(3 * SNAPSHOT_EVERY_BYTES)
    if follower.id == 3:
        follower.kill()
        follower.start()
    else:
        follower.resume()
    return is_cut


def fill_disk(cluster: Cluster, random: Random) -> bool:
    follower = cluster.founders[2]
    outrun(cluster, random, follower)
    last = cluster.leader.number("last")
    follower.fill_volume()
    # A node may stop if another program takes its space.
    cluster.watched.remove(follower)
    follower.resume()

    def has_failed() -> bool:
        follower.fill_volume()
        return follower.has_exited() or bool(follower.info("snapshot_error"))

    cluster.until("the full disk shows", lambda: has_failed() or follower.number("applied") >= last)
    is_hit = has_failed()
    follower.filler.unlink()
    cluster.until_written(SNAPSHOT_EVERY_BYTES)
    last = cluster.leader.number("last")
    cluster.until("the node has caught up or stopped",
                  lambda: follower.has_exited() or follower.number("applied") >= last)
    if follower.has_exited():
        follower.start()
    cluster.watched.append(follower)
    return is_hit


def add_and_remove_member(cluster: Cluster, random: Random) -> bool:
    guest = Server(next(GUESTS), cluster.counter, cluster.folder)
    guest.start(f"--join={cluster.leader.raft}", f"--addr={guest.addresses}")
    cluster.watched.append(guest)
    cluster.order(random.choice(["add", "learner"]), guest.id, guest.raft)
    cluster.settle()
    has_restored = guest.number("snapshot_restored") > 0
    cluster.watched.remove(guest)
    if random.getrandbits(1):
        guest.kill()
    cluster.order("remove", guest.id)
    guest.discard()
    return has_restored


ALL = [flap, cut_transfer, fill_disk, add_and_remove_member]
