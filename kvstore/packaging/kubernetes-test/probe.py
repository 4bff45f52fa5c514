"""A container's HTTP probe."""

import http.client
import ssl
import time
from contextlib import closing

# The kubelet does not verify certificates either.
UNVERIFIED = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
UNVERIFIED.check_hostname = False
UNVERIFIED.verify_mode = ssl.CERT_NONE


class Probe:
    def __init__(self, container, name, initially):
        self.container = container
        self.spec = container.spec.get(name)
        self.passing = initially or not self.spec
        self.failures = 0
        self.due = 0

    def passes(self):
        """Sends a request if one is due, and returns the probe's state."""
        if not self.spec or time.monotonic() < self.due:
            return self.passing
        self.due = time.monotonic() + self.spec["periodSeconds"]
        self.failures = 0 if self._request() else self.failures + 1
        if self.failures == 0:
            self.passing = True
        elif self.failures >= self.spec["failureThreshold"]:
            self.passing = False
        return self.passing

    def _request(self):
        get, timeout = self.spec["httpGet"], self.spec["timeoutSeconds"]
        target = self.container.address, self.container.port(get["port"])
        if get["scheme"] == "HTTPS":
            connection = http.client.HTTPSConnection(*target, timeout=timeout, context=UNVERIFIED)
        else:
            connection = http.client.HTTPConnection(*target, timeout=timeout)
        try:
            with closing(connection):
                connection.request("GET", get["path"])
                return 200 <= connection.getresponse().status < 400
        except (OSError, http.client.HTTPException):
            return False
