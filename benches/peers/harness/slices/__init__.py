"""The parts of `benches/peers/latency.py`: systems take turns in short slices, on kept clusters."""
