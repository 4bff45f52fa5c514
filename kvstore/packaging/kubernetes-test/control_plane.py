"""Starts etcd and Kubernetes' API server, controller manager and scheduler, and calls the API."""

import http.client
import json
import os
import secrets
import ssl
import subprocess
from contextlib import closing

from waiting import wait_for

HOST, PORT = "127.0.0.1", 6443
ETCD = "http://127.0.0.1:2379"
NAMESPACE = "test"
CORE = f"/api/v1/namespaces/{NAMESPACE}"
CONTROLLERS = "statefulset,job,disruption,garbagecollector,serviceaccount,persistentvolume-binder,pvc-protection"


class ControlPlane:
    def __init__(self, directory):
        self.directory = directory
        self.token = secrets.token_hex(16)
        # Nothing else is inherited, so that no tool sees the user's own clusters.
        self.env = {"PATH": os.environ["PATH"], "HOME": str(directory), "KUBECONFIG": str(directory / "kubeconfig")}
        self._write_credentials()
        self.tls = ssl.create_default_context(cafile=directory / "api.crt")
        self._start(
            "etcd", "--data-dir=etcd", f"--listen-client-urls={ETCD}", f"--advertise-client-urls={ETCD}",
            "--listen-peer-urls=http://127.0.0.1:2380",
        )
        self._start(
            "kube-apiserver", f"--etcd-servers={ETCD}", f"--bind-address={HOST}", f"--secure-port={PORT}",
            f"--advertise-address={HOST}", "--endpoint-reconciler-type=none", "--token-auth-file=tokens",
            "--tls-cert-file=api.crt", "--tls-private-key-file=api.key", "--service-cluster-ip-range=127.2.0.0/24",
            "--service-account-issuer=test", "--service-account-key-file=api.key",
            "--service-account-signing-key-file=api.key", "--disable-admission-plugins=TaintNodesByCondition",
            "--feature-gates=PodTopologyLabelsAdmission=true",
        )
        wait_for("the API server", self._is_ready)
        common = "--kubeconfig=kubeconfig", "--leader-elect=false", "--secure-port=0"
        self._start(
            "kube-controller-manager", *common, f"--controllers={CONTROLLERS}", "--pvclaimbinder-sync-period=1s"
        )
        self._start("kube-scheduler", *common)
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        self.call("POST", "/api/v1/namespaces", {"metadata": {"name": NAMESPACE, "labels": labels}})
        wait_for("the controllers", lambda: self.list("serviceaccounts"))

    def call(self, method, path, body=None, tolerate=()):
        """Returns the decoded response, or None if its status is in `tolerate`."""
        content = "application/strategic-merge-patch+json" if method == "PATCH" else "application/json"
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": content}
        with closing(http.client.HTTPSConnection(HOST, PORT, context=self.tls, timeout=60)) as connection:
            connection.request(method, path, body and json.dumps(body), headers)
            response = connection.getresponse()
            text = response.read().decode()
        if response.status in tolerate:
            return None
        assert response.status < 300, f"{method} {path}: {response.status} {text}"
        return json.loads(text) if "json" in response.headers["Content-Type"] else text

    def get(self, kind, name):
        return self.call("GET", f"{CORE}/{kind}/{name}", tolerate=[404])

    def list(self, kind):
        return self.call("GET", f"{CORE}/{kind}")["items"]

    def run(self, *command, succeeds=True):
        """Runs a tool such as `helm` or `kubectl`. Returns its output, or its errors if it is expected to fail."""
        result = subprocess.run(command, cwd=self.directory, env=self.env, capture_output=True, text=True)
        assert (result.returncode == 0) == succeeds, f"{command}: {result.returncode}\n{result.stdout}{result.stderr}"
        return result.stdout if succeeds else result.stderr

    def _start(self, *command):
        with open(self.directory / f"{command[0]}.log", "w") as log:
            subprocess.Popen(command, cwd=self.directory, env=self.env, stdout=log, stderr=log)

    def _is_ready(self):
        try:
            return self.call("GET", "/readyz", tolerate=[500])
        except OSError:
            return False

    def _write_credentials(self):
        self.run(
            "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-keyout", "api.key", "-out", "api.crt",
            "-subj", "/CN=api", "-addext", f"subjectAltName=IP:{HOST}",
        )
        (self.directory / "tokens").write_text(f"{self.token},admin,admin,system:masters\n")
        cluster = {"server": f"https://{HOST}:{PORT}", "certificate-authority": "api.crt"}
        config = {
            "apiVersion": "v1",
            "kind": "Config",
            "clusters": [{"name": "test", "cluster": cluster}],
            "users": [{"name": "test", "user": {"token": self.token}}],
            "contexts": [{"name": "test", "context": {"cluster": "test", "user": "test", "namespace": NAMESPACE}}],
            "current-context": "test",
        }
        (self.directory / "kubeconfig").write_text(json.dumps(config))
