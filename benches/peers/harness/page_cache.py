"""Keeps a growing log from taking ever more memory for its page cache.

A virtual machine may return its free memory to the host, and then pays for the first use of each page. A system
that never removes its log in a round would be measured by that cost, which a server with a full page cache does not have.
"""

import contextlib
import os
import threading
from collections.abc import Iterator
from pathlib import Path

INTERVAL_SECONDS = 0.05


def finished_segments(folder: Path) -> list[Path]:
    """All files of Aeron's archive but the one that is being written. Their names are RECORDING-POSITION.rec."""
    return sorted(folder.glob("*.rec"), key=lambda file: [int(number) for number in file.stem.split("-")])[:-1]


@contextlib.contextmanager
def recycled(folders: list[Path]) -> Iterator[None]:
    """Meanwhile, drops the cached pages of each finished segment in these folders. The next writes get those pages."""
    stop = threading.Event()

    def work() -> None:
        dropped: set[Path] = set()
        while not stop.wait(INTERVAL_SECONDS):
            # The driver removes its files when it ends.
            with contextlib.suppress(FileNotFoundError):
                for segment in {file for folder in folders for file in finished_segments(folder)} - dropped:
                    with segment.open("rb") as file:
                        os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)
                    dropped.add(segment)

    thread = threading.Thread(target=work)
    thread.start()
    try:
        yield
    finally:
        stop.set()
        thread.join()
