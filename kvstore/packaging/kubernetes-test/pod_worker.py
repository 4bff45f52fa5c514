"""The lifecycle of one pod: start, probe, restart, terminate, and report the status."""

import signal
import subprocess
import threading
import time

from control_plane import CORE
from probe import Probe

# The statuses of a request for a pod that has been deleted, or replaced by another of the same name.
GONE = 404, 409, 422


class PodWorker:
    def __init__(self, api, container):
        self.api = api
        self.container = container
        self.spec = container.pod["spec"]
        self.uid = container.pod["metadata"]["uid"]
        self.path = f"{CORE}/pods/{container.pod['metadata']['name']}"
        self.deleted = threading.Event()
        self.reported = None

    def run(self):
        backoff = 1
        self._run_container()
        while self.spec["restartPolicy"] == "Always" and not self.deleted.wait(backoff):
            backoff = min(2 * backoff, 30)
            self._run_container()
        self._report("Succeeded" if self.container.process.returncode == 0 else "Failed", ready=False)
        self.deleted.wait()
        self.api.call("DELETE", self.path, {"gracePeriodSeconds": 0, "preconditions": {"uid": self.uid}}, GONE)

    def _run_container(self):
        self.container.start()
        readiness = Probe(self.container, "readinessProbe", initially=False)
        liveness = Probe(self.container, "livenessProbe", initially=True)
        while self.container.is_running() and liveness.passes() and not self.deleted.wait(0.1):
            self._report("Running", readiness.passes())
        if self.container.is_running():
            self._terminate()
        if code := self.container.process.returncode:
            print(f"    {self.container.directory.name} exited with status {code}")
        self._report("Running", ready=False)

    def _terminate(self):
        lifecycle = self.container.spec.get("lifecycle")
        delay = lifecycle["preStop"]["sleep"]["seconds"] if lifecycle else 0
        time.sleep(delay)
        self.container.signal(signal.SIGTERM)
        try:
            self.container.process.wait(self.spec["terminationGracePeriodSeconds"] - delay)
        except subprocess.TimeoutExpired:
            self.container.signal(signal.SIGKILL)
            self.container.process.wait()

    def _report(self, phase, ready):
        if self.reported == (phase, ready):
            return
        self.reported = phase, ready
        now = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
        condition = {"type": "Ready", "status": str(ready), "lastTransitionTime": now}
        status = {"phase": phase, "podIP": self.container.address, "conditions": [condition]}
        code = self.container.process.returncode
        state = {"running": {}} if code is None else {"terminated": {"exitCode": code}}
        status["containerStatuses"] = [{"name": self.container.spec["name"], "ready": ready, "state": state}]
        self.api.call("PATCH", f"{self.path}/status", {"metadata": {"uid": self.uid}, "status": status}, GONE)
