"""Polling and background threads."""

import os
import threading
import time
import traceback


def wait_for(description, condition, timeout=120):
    """Returns the first true result of `condition`."""
    deadline = time.monotonic() + timeout
    while not (result := condition()):
        assert time.monotonic() < deadline, f"timed out after {timeout} s waiting for {description}"
        time.sleep(0.25)
    return result


def spawn(function):
    """Runs `function` in a thread. An exception fails the whole test immediately."""

    def run():
        try:
            function()
        except Exception:
            traceback.print_exc()
            os._exit(1)

    thread = threading.Thread(target=run, daemon=True)
    thread.start()
    return thread
