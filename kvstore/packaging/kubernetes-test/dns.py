"""The cluster's DNS server: A records for headless Services and their pods."""

import random
import socket
import struct
import time

from control_plane import NAMESPACE

ADDRESS = "127.0.0.53"
DOMAIN = f"{NAMESPACE}.svc.cluster.local"
TYPE_A, CLASS_IN = 1, 1
RESPONSE, NXDOMAIN = 0x8580, 3
HEADER_BYTES = 12


def is_ready(pod):
    conditions = {condition["type"]: condition["status"] for condition in pod["status"].get("conditions", [])}
    return conditions.get("Ready") == "True" and "deletionTimestamp" not in pod["metadata"]


def endpoints(service, pods):
    """The pods behind a Service."""
    return [
        pod
        for pod in pods
        if service["spec"]["selector"].items() <= pod["metadata"]["labels"].items()
        and "podIP" in pod["status"]
        and (is_ready(pod) or service["spec"].get("publishNotReadyAddresses"))
    ]


class Dns:
    """Caches answers, also negative ones, for `ttl` seconds, so that they are stale or incomplete at times."""

    def __init__(self, kubelet, ttl):
        self.kubelet = kubelet
        self.ttl = ttl
        self.cache = {}

    def serve(self):
        server = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        server.bind((ADDRESS, 53))
        while True:
            query, client = server.recvfrom(512)
            server.sendto(self._answer(query), client)

    def _answer(self, query):
        labels, offset = [], HEADER_BYTES
        while length := query[offset]:
            labels.append(query[offset + 1 : offset + 1 + length].decode())
            offset += 1 + length
        (kind,) = struct.unpack_from("!H", query, offset + 1)
        addresses = self._cached(".".join(labels).lower())
        # 0xC000 marks a pointer, here to the name in the question.
        prefix = struct.pack("!HHHIH", 0xC000 | HEADER_BYTES, TYPE_A, CLASS_IN, self.ttl, 4)
        records = [prefix + socket.inet_aton(address) for address in addresses if kind == TYPE_A]
        random.shuffle(records)
        header = query[:2] + struct.pack("!5H", RESPONSE if addresses else RESPONSE | NXDOMAIN, 1, len(records), 0, 0)
        return header + query[HEADER_BYTES : offset + 5] + b"".join(records)

    def _cached(self, name):
        expiry, addresses = self.cache.get(name, (0, []))
        if expiry <= time.monotonic():
            addresses = [address for host, address in self._records() if host == name]
            self.cache[name] = time.monotonic() + self.ttl, addresses
        return addresses

    def _records(self):
        for name, service in self.kubelet.services.items():
            if service["spec"]["clusterIP"] != "None":
                continue
            for pod in endpoints(service, self.kubelet.pods):
                yield f"{name}.{DOMAIN}", pod["status"]["podIP"]
                if pod["spec"].get("subdomain") == name:
                    yield f"{pod['spec']['hostname']}.{name}.{DOMAIN}", pod["status"]["podIP"]
