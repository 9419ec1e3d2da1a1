"""The arithmetic of the turns, on clusters with given figures."""

import unittest

from harness.slices import ratios


class Drifting:
    """Shares a machine that gets twice as slow in every other round."""

    def __init__(self, name, p50_us, order):
        self.name, self.p50_us, self.order, self.round = name, p50_us, order, 0

    def measure(self):
        self.round += 1
        self.order.append(self.name)
        return {"p50_us": self.p50_us * (1 + self.round % 2), "ops_per_s": 1000}


class Ratios(unittest.TestCase):
    def test_a_drift_of_the_machine_changes_no_ratio_and_the_order_varies(self):
        order = []
        slices = ratios.take_turns({"a": Drifting("a", 100, order), "b": Drifting("b", 150, order)}, 60)
        self.assertEqual(ratios.ratio(slices["b"], slices["a"], "p50_us"), 1.5)
        self.assertEqual(set(order[::2]), {"a", "b"})

    def test_the_control_fails_in_both_directions(self):
        def slices(p50_us, ops_per_s=1000):
            return [{"p50_us": p50_us, "ops_per_s": ops_per_s}] * ratios.MIN_ROUNDS

        for copy, passes in [(slices(108), True), (slices(112), False), (slices(89), False), (slices(100, 880), False)]:
            self.assertEqual(ratios.control_error(copy, slices(100)) <= ratios.CONTROL_SHARE, passes, copy[0])
        self.assertEqual(ratios.control_error(slices(0, 0), slices(0, 0)), 0)
