"""Runs a pod's container in bubblewrap, with its own host name, user, volumes and root."""

import base64
import json
import os
import re
import subprocess
from contextlib import suppress

import dns
from volumes import claim_directory


class Container:
    def __init__(self, api, pod, address, images):
        self.api = api
        self.pod = pod
        self.address = address
        (self.spec,) = pod["spec"]["containers"]
        self.program = images[self.spec["image"].split(":")[0]]
        self.directory = api.directory / "pods" / f"{pod['metadata']['name']}-{address}"
        self.directory.mkdir(parents=True)
        self.env = {}
        for source in self.spec.get("envFrom", []):
            config_map = api.get("configmaps", source["configMapRef"]["name"])
            if config_map or not source["configMapRef"].get("optional"):
                self.env |= config_map["data"]
        for variable in self.spec.get("env", []):
            self.env[variable["name"]] = self._value(variable)
        self.sandbox = self._sandbox()
        self.process = self.pid = None

    def start(self):
        # The only change to the rendered command: all pods share one network namespace.
        args = [self._expand(arg).replace("=0.0.0.0:", f"={self.address}:") for arg in self.spec["args"]]
        reader, writer = os.pipe()
        with open(self.directory / "log", "a") as log, open(reader) as info:
            self.process = subprocess.Popen(
                ["bwrap", "--info-fd", str(writer), *self.sandbox, *args],
                stdin=subprocess.DEVNULL, stdout=log, stderr=log, pass_fds=[writer],
            )
            os.close(writer)
            self.pid = json.load(info)["child-pid"]

    def is_running(self):
        return self.process.poll() is None

    def signal(self, number):
        if self.is_running():
            with suppress(ProcessLookupError):
                os.kill(self.pid, number)

    def exec(self, *args):
        """Stands in for `kubectl exec POD -- PROGRAM ARGS`."""
        return subprocess.run(["bwrap", *self.sandbox, *args], stdin=subprocess.DEVNULL, capture_output=True)

    def port(self, name):
        return next(port["containerPort"] for port in self.spec["ports"] if port["name"] == name)

    def _sandbox(self):
        pod = self.pod["spec"]
        resolver = self.directory / "resolv.conf"
        resolver.write_text(f"nameserver {dns.ADDRESS}\nsearch {dns.DOMAIN} svc.cluster.local\noptions ndots:5\n")
        entry_point = f"/{self.program.name}"
        flags = ["--unshare-user", "--unshare-uts", "--unshare-pid", "--as-pid-1", "--cap-drop", "ALL", "--clearenv"]
        flags += ["--uid", str(pod["securityContext"]["runAsUser"]), "--gid", str(pod["securityContext"]["runAsGroup"])]
        flags += ["--hostname", pod.get("hostname", self.pod["metadata"]["name"])]
        flags += ["--proc", "/proc", "--dev", "/dev", "--chdir", "/"]
        flags += ["--ro-bind", resolver, "/etc/resolv.conf", "--ro-bind", self.program, entry_point]
        # Unlike the image's binary, the one under test is linked dynamically.
        for libraries in "/lib", "/lib64", "/usr/lib", "/usr/lib64":
            flags += ["--ro-bind-try", libraries, libraries]
        volumes = {volume["name"]: self._volume(volume) for volume in pod.get("volumes", [])}
        for mount in self.spec.get("volumeMounts", []):
            flags += ["--ro-bind" if mount.get("readOnly") else "--bind", volumes[mount["name"]], mount["mountPath"]]
        if self.spec["securityContext"]["readOnlyRootFilesystem"]:
            flags += ["--remount-ro", "/"]
        for name, value in self.env.items():
            flags += ["--setenv", name, value]
        return [*flags, entry_point]

    def _volume(self, volume):
        if source := volume.get("persistentVolumeClaim"):
            return claim_directory(self.api, self.api.get("persistentvolumeclaims", source["claimName"]))
        directory = self.directory / volume["name"]
        directory.mkdir()
        if "emptyDir" in volume:
            return directory
        for name, content in self.api.get("secrets", volume["secret"]["secretName"])["data"].items():
            (directory / name).write_bytes(base64.b64decode(content))
            (directory / name).chmod(volume["secret"]["defaultMode"])
        return directory

    def _value(self, variable):
        if "valueFrom" not in variable:
            return self._expand(variable.get("value", ""))
        if source := variable["valueFrom"].get("configMapKeyRef"):
            return self.api.get("configmaps", source["name"])["data"][source["key"]]
        path = variable["valueFrom"]["fieldRef"]["fieldPath"]
        if label := re.fullmatch(r"metadata\.labels\['(.+)'\]", path):
            return self.pod["metadata"]["labels"].get(label[1], "")
        section, field = path.split(".")
        return self.pod[section][field]

    def _expand(self, text):
        return re.sub(r"\$\((\w+)\)", lambda match: self.env.get(match[1], match[0]), text)
