"""Stands in for the kubelets of six machines in three zones. It supports only what the chart uses."""

import ipaddress
import time

import volumes
from container import Container
from pod_worker import PodWorker
from waiting import spawn

ZONE_LABEL = "topology.kubernetes.io/zone"
# Not loopback addresses, on which a node would need no password.
POD_NETWORK = ipaddress.ip_interface("10.1.255.254/16")


class Kubelet:
    def __init__(self, api, images):
        """`images` maps an image repository to the binary that is its entry point, whatever the tag."""
        self.api = api
        self.images = images
        self.addresses = POD_NETWORK.network.hosts()
        self.workers = {}
        self.pods = []
        self.services = {}
        for number, zone in enumerate("abcabc"):
            self._register(f"machine-{number}", f"zone-{zone}")

    def run(self):
        while True:
            volumes.provision(self.api)
            self.services = {service["metadata"]["name"]: service for service in self.api.list("services")}
            self.pods = self.api.list("pods")
            self._sync_workers()
            time.sleep(0.3)

    def container(self, pod):
        return self.workers[pod["metadata"]["uid"]].container

    def _sync_workers(self):
        scheduled = {pod["metadata"]["uid"]: pod for pod in self.pods if "nodeName" in pod["spec"]}
        for uid in scheduled.keys() - self.workers.keys():
            container = Container(self.api, scheduled[uid], str(next(self.addresses)), self.images)
            self.workers[uid] = PodWorker(self.api, container)
            spawn(self.workers[uid].run)
        for uid, worker in self.workers.items():
            if uid not in scheduled or "deletionTimestamp" in scheduled[uid]["metadata"]:
                worker.deleted.set()

    def _register(self, name, zone):
        metadata = {"name": name, "labels": {"kubernetes.io/hostname": name, ZONE_LABEL: zone}}
        status = {
            "capacity": {"cpu": "16", "memory": "64Gi", "pods": "100"},
            "conditions": [{"type": "Ready", "status": "True"}],
        }
        self.api.call("POST", "/api/v1/nodes", {"metadata": metadata, "status": status})
