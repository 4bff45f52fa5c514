"""Counters in kvstore and in the examples. A request that fails raises `OSError`, and is never retried."""

import http.client
import json


class Redis:
    def __init__(self, connection, password=None):
        self.stream = connection.makefile("rwb")
        if password:
            self.call("AUTH", password)

    def increment(self, key):
        return int(self.call("INCR", key))

    def read(self, key):
        return int(self.call("GET", key) or 0)

    def call(self, *args):
        self.stream.write((f"*{len(args)}\r\n" + "".join(f"${len(arg)}\r\n{arg}\r\n" for arg in args)).encode())
        self.stream.flush()
        return self._reply()

    def _reply(self):
        line = self._line()
        kind, rest = line[0], line[1:]
        if kind == "-":
            raise OSError(rest)
        if kind == "*":
            return [self._reply() for _ in range(int(rest))]
        if kind == "$":
            return None if rest == "-1" else self._line()
        return rest

    def _line(self):
        line = self.stream.readline()
        if not line.endswith(b"\r\n"):
            raise OSError("connection closed")
        return line[:-2].decode()


class RedisCluster(Redis):
    """Follows redirects, which are not failures: a redirected command was not executed."""

    def __init__(self, connection, password, connect_to):
        self.reconnect = lambda host: Redis.__init__(self, connect_to(host), password)
        super().__init__(connection, password)

    def call(self, *args):
        for _ in range(5):
            try:
                return super().call(*args)
            except OSError as error:
                if not str(error).startswith("MOVED "):
                    raise
                self.reconnect(str(error).split()[2].rpartition(":")[0])
        raise OSError("too many redirects")


class Orders:
    def __init__(self, connection):
        self.http = http.client.HTTPConnection(*connection.getpeername())
        self.http.sock = connection
        self.http.auto_open = False

    def increment(self, key):
        return self._call("POST", "/stock", json.dumps({"Restock": [key, 1]}))

    def read(self, key):
        return self._call("GET", f"/stock/{key}", None)

    def _call(self, method, path, body):
        try:
            self.http.request(method, path, body, {"Content-Type": "application/json"})
            response = self.http.getresponse()
            text = response.read().decode()
        except http.client.HTTPException as error:
            raise OSError(repr(error)) from error
        if response.status != 200:
            raise OSError(f"{response.status} {text}")
        return json.loads(text)


class Tenants(Orders):
    def increment(self, key):
        return self._call("POST", f"/{key}", "a note")

    def read(self, key):
        return len(self._call("GET", f"/{key}", None))
