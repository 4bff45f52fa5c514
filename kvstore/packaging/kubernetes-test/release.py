"""A Helm release of the chart, as its administrator and its clients see it."""

import base64
import http.client
import json
import random
import socket
from contextlib import closing
from pathlib import Path

import dns
from clients import Orders, Redis, RedisCluster, Tenants
from history import History
from waiting import wait_for

CHART = Path(__file__).resolve().parent.parent / "helm"
WAIT = "--wait", "--timeout=3m"
TEST_VALUES = {"image.tag": "v1"}


def set_flags(values):
    return [f"--set-json={key}={json.dumps(value)}" for key, value in values.items()]


class Release:
    def __init__(self, kubelet, name, program, values):
        self.kubelet = kubelet
        self.api = kubelet.api
        self.name = name
        self.program = program
        self.fullname = f"{name}-{program}"
        self.values = TEST_VALUES | {"program": program, "image.repository": program} | values
        self.selector = f"--selector=app.kubernetes.io/instance={name},app.kubernetes.io/component=node"
        self.password = None
        self.tls = None
        self.history = History(self.client)

    def helm(self, subcommand, *args, succeeds=True):
        return self.api.run("helm", subcommand, self.name, *args, succeeds=succeeds)

    def kubectl(self, *args):
        return self.api.run("kubectl", *args)

    def install(self, values):
        self.helm("install", CHART, *WAIT, "--wait-for-jobs", *set_flags(self.values | values))
        if self.values.get("auth.enabled", True):
            self.password = self.secret(self.password_secret(), "password")
        self.settle()

    def password_secret(self):
        return self.values.get("auth.existingSecret", self.fullname)

    def secret(self, name, key):
        return base64.b64decode(self.api.get("secrets", name)["data"][key]).decode()

    def apply(self, values, *flags, succeeds=True):
        return self.helm("upgrade", CHART, "--reuse-values", *flags, *set_flags(values), succeeds=succeeds)

    def upgrade(self, values):
        self.apply(values, *WAIT)
        self.settle()

    def revision(self):
        return json.loads(self.helm("status", "--output=json"))["version"]

    def uninstall(self):
        self.helm("uninstall")
        wait_for("the pods to stop", lambda: not self.pods())

    def delete_volumes(self):
        self.kubectl("delete", "pvc", self.selector)

    def pods(self):
        """The pods of the StatefulSet, by node id."""
        pods = [pod for pod in self.api.list("pods") if pod["spec"].get("subdomain") == f"{self.fullname}-nodes"]
        return {int(pod["metadata"]["labels"]["apps.kubernetes.io/pod-index"]) + 1: pod for pod in pods}

    def addresses(self):
        return {pod["status"]["podIP"] for pod in self.pods().values() if "podIP" in pod["status"]}

    def exec(self, *args):
        return self.kubelet.container(self.pods()[1]).exec(*args)

    def membership(self):
        result = self.exec("member", "list", "--output=json")
        return json.loads(result.stdout)[0] if result.returncode == 0 else {}

    def leader(self):
        return self.pods()[wait_for("a leader", lambda: self.membership().get("leader"))]

    def settle(self):
        """Waits until all pods are ready, and the members are exactly these pods, all of them voters."""
        replicas = int(self.kubectl("get", "statefulset", self.fullname, "--output=jsonpath={.spec.replicas}"))
        voters = {id: "voter" for id in range(1, replicas + 1)}
        wait_for(f"{replicas} ready pods", lambda: list(map(dns.is_ready, self.pods().values())) == [True] * replicas)
        wait_for(f"{replicas} voters", lambda: self._roles() == voters)
        wait_for(f"{replicas} endpoints", lambda: len(self._endpoints()) == replicas)
        if self.values.get("sharding.enabled"):
            wait_for("an even placement", lambda: self._is_balanced(replicas))

    def connect(self, port_name):
        """Stands in for kube-proxy: connects to a random pod behind the client Service."""
        service, pods = self.kubelet.services.get(self.fullname), self._endpoints()
        if not service or not pods:
            raise OSError("the Service has no endpoints")
        container = self.kubelet.container(random.choice(pods))
        target = next(port["targetPort"] for port in service["spec"]["ports"] if port["name"] == port_name)
        connection = socket.create_connection((container.address, container.port(target)), timeout=10)
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if not self.tls:
            return connection
        return self.tls.wrap_socket(connection, server_hostname=f"{self.fullname}.{dns.DOMAIN}")

    def http_status(self, pod, method, path, user, password):
        """The status of a request to the administration port of a pod."""
        container = self.kubelet.container(pod)
        connection = http.client.HTTPConnection(container.address, container.port("admin"), timeout=10)
        with closing(connection):
            connection.connect()
            if self.tls:
                name = f"{self.fullname}-nodes.{dns.DOMAIN}"
                connection.sock = self.tls.wrap_socket(connection.sock, server_hostname=name)
            login = base64.b64encode(f"{user}:{password}".encode()).decode()
            connection.request(method, path, headers={"Authorization": f"Basic {login}"})
            return connection.getresponse().status

    def client(self):
        connection = self.connect("client")
        if self.program != "kvstore":
            return {"orders": Orders, "tenants": Tenants}[self.program](connection)
        if self.values.get("sharding.enabled"):
            return RedisCluster(connection, self.password, self._connect_to_pod)
        return Redis(connection, self.password)

    def _connect_to_pod(self, host):
        pods = [pod for pod in self._endpoints() if pod["metadata"]["name"] == host.partition(".")[0]]
        if not pods:
            raise OSError("the pod is not ready")
        container = self.kubelet.container(pods[0])
        return socket.create_connection((container.address, container.port("client")), timeout=10)

    def _is_balanced(self, replicas):
        result = self.exec("placement", "show", "--output=json")
        placement = json.loads(result.stdout) if result.returncode == 0 else {"nodes": []}
        nodes = placement["nodes"]
        loads = [node["replicas"] for node in nodes]
        # Each zone has one replica of every group, however many nodes it has.
        gaps = [a["replicas"] - b["replicas"] for a in nodes for b in nodes if a["zone"] == b["zone"]]
        is_even = len(loads) == replicas and max(gaps) <= 1
        return is_even and sum(loads) == 3 * len(placement["groups"]) and not any(g["activity"] for g in placement["groups"])

    def _endpoints(self):
        service = self.kubelet.services.get(self.fullname)
        return dns.endpoints(service, self.kubelet.pods) if service else []

    def _roles(self):
        return {member["id"]: member["role"] for member in self.membership().get("members", [])}
