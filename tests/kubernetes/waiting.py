"""Waits for conditions."""

import time
from collections.abc import Callable
from http.client import HTTPException

LIMIT_SECONDS = 180
PAUSE_SECONDS = 0.5


def until(what: str, holds: Callable[[], object]) -> None:
    """A failed connection or request counts as false, and any other exception ends the wait."""
    end, last = time.monotonic() + LIMIT_SECONDS, ""
    while time.monotonic() < end:
        try:
            if holds():
                return
        except (OSError, HTTPException) as error:
            last = f"; last error: {error}"
        time.sleep(PAUSE_SECONDS)
    raise AssertionError(f"not within {LIMIT_SECONDS} s: {what}{last}")
