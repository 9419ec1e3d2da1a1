"""Takes turns, and compares the slices of one round with each other."""

import random
from collections.abc import Mapping
from statistics import median

from harness.slices.clusters import Cluster, Figures

MIN_ROUNDS = 20
# Two copies of one build may differ by so much.
CONTROL_SHARE = 0.10


def take_turns(clusters: Mapping[str, Cluster], rounds: int) -> dict[str, list[Figures]]:
    """Each round gives every cluster one slice, in a random order."""
    slices: dict[str, list[Figures]] = {name: [] for name in clusters}
    for _ in range(rounds):
        for name in random.sample(list(clusters), len(clusters)):
            slices[name].append(clusters[name].measure())
    return slices


def middle(slices: list[Figures], key: str) -> float:
    return median(it[key] for it in slices)


def ratio(slices: list[Figures], reference: list[Figures], key: str) -> float | None:
    """The median of the rounds' ratios. `None`: the reference has no such figure, as for the latency of an idle cluster."""
    pairs = [one[key] / other[key] for one, other in zip(slices, reference, strict=True) if other[key]]
    return median(pairs) if 2 * len(pairs) > len(slices) else None


def control_error(copy: list[Figures], original: list[Figures]) -> float:
    """The larger share by which two copies of one build differ in their p50 and their rate."""
    found = [it for key in ("p50_us", "ops_per_s") if (it := ratio(copy, original, key))]
    return max((max(it, 1 / it) - 1 for it in found), default=0)
