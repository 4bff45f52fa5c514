"""A write load whose history is checked for lost writes, duplicated writes and stale reads.

Each counter has one writer, which abandons it after the first increment with an unknown outcome. Every reply
therefore has exactly one correct value, and only an abandoned counter may end one above its acknowledged value.
"""

import threading
import time
import uuid
from collections import Counter
from contextlib import contextmanager, suppress

from waiting import spawn

WRITERS = 3
PAUSE = 0.05


class History:
    def __init__(self, connect):
        """`connect` returns a client of a random ready pod."""
        self.connect = connect
        self.acknowledged = {}
        self.abandoned = set()

    @contextmanager
    def load(self):
        """Writes during the block, then checks all counters, including those of earlier blocks."""
        load = Load(self)
        writers = [spawn(load.write) for _ in range(WRITERS)]
        try:
            load.wait_for_progress()
            yield
            load.wait_for_progress()
        finally:
            load.stopped.set()
        for writer in writers:
            writer.join()
        self.check()
        print(f"    {load.summary()}")

    def check(self):
        client = self.connect()
        for key, count in self.acknowledged.items():
            allowed = (count, count + 1) if key in self.abandoned else (count,)
            value = client.read(key)
            assert value in allowed, f"{key} is {value} after {count} acknowledged increments"


class Load:
    def __init__(self, history):
        self.history = history
        self.stopped = threading.Event()
        self.progress = threading.Event()
        self.write_times = []
        self.read_times = []
        self.errors = []

    def write(self):
        while not self.stopped.wait(PAUSE):
            with suppress(OSError):
                self._count(self.history.connect(), uuid.uuid4().hex)

    def wait_for_progress(self):
        self.progress.clear()
        assert self.progress.wait(60), f"no write and read succeeded for 60 s: {Counter(self.errors)}"

    def summary(self):
        times = sorted(self.write_times)
        gap = max(later - earlier for earlier, later in zip(times, times[1:]))
        failed = dict(Counter(self.errors)) or "none"
        return f"{len(times)} writes, {len(self.read_times)} reads, longest gap {gap:.2f} s, failed writes: {failed}"

    def _count(self, client, key):
        count = self.history.acknowledged[key] = 0
        while not self.stopped.wait(PAUSE):
            try:
                value = client.increment(key)
            except OSError as error:
                self.history.abandoned.add(key)
                self.errors.append(str(error)[:60])
                return
            count = self.history.acknowledged[key] = count + 1
            assert value == count, f"increment {count} of {key} returned {value}"
            self.write_times.append(time.monotonic())
            with suppress(OSError):
                value = self.history.connect().read(key)
                assert value == count, f"read {value} from {key} after {count} acknowledged increments"
                self.read_times.append(time.monotonic())
                self.progress.set()
