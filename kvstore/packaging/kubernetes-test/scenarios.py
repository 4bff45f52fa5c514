"""What the test does to a release. Each scenario after `install` starts and ends with a healthy cluster."""

import functools
import json
import re
import shutil
import signal
import ssl
import time
from datetime import datetime

import dns
from clients import Redis
from control_plane import CORE
from kubelet import ZONE_LABEL
from probe import Probe
from release import CHART, WAIT, set_flags
from volumes import claim_directory
from waiting import wait_for


def under_load(scenario):
    @functools.wraps(scenario)
    def run(release):
        with release.history.load():
            scenario(release)
            release.settle()

    return run


def create_secrets(release):
    headless = f"{release.fullname}-nodes.{dns.DOMAIN}"
    request = "openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "90"
    release.api.run(
        *request, "-subj", "/CN=ca", "-keyout", "ca.key", "-out", "ca.crt", "-addext", "keyUsage=keyCertSign"
    )
    release.api.run(
        *request, "-subj", "/CN=node", "-keyout", "tls.key", "-out", "tls.crt", "-CA", "ca.crt", "-CAkey", "ca.key",
        "-addext", "basicConstraints=CA:FALSE",
        "-addext", f"subjectAltName=DNS:{headless},DNS:*.{headless},DNS:{release.fullname}.{dns.DOMAIN}",
    )
    tls, auth = f"{release.name}-tls", f"{release.name}-auth"
    release.kubectl("create", "secret", "generic", tls, "--from-file=ca.crt,tls.crt,tls.key")
    release.kubectl("create", "secret", "generic", auth, "--from-literal=password=only-for-this-test")
    release.values |= {"tls.existingSecret": tls, "auth.existingSecret": auth}
    release.tls = ssl.create_default_context(cafile=release.api.directory / "ca.crt")


def install(release):
    release.install({})
    zones = [pod["metadata"]["labels"][ZONE_LABEL] for pod in release.pods().values()]
    assert len(set(zones)) == len(zones), f"the pods share a zone: {zones}"
    release.helm("test")


def only_sentinel_answers_without_the_password(release):
    def names_the_leader():
        host = f"{release.leader()['metadata']['name']}.{release.fullname}-nodes.{dns.DOMAIN}"
        sentinel = Redis(release.connect("sentinel"))
        return sentinel.call("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster") == [host, "6379"]

    wait_for("Sentinel to name the leader", names_the_leader, timeout=10)
    try:
        Redis(release.connect("client")).read("key")
    except OSError as error:
        assert "NOAUTH" in str(error), error
    else:
        raise AssertionError("GET succeeded without the password")


def define_service_monitors(release):
    """Stands in for the installation of the Prometheus Operator."""
    name = "servicemonitors.monitoring.coreos.com"
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    spec = {
        "group": "monitoring.coreos.com",
        "scope": "Namespaced",
        "names": {"kind": "ServiceMonitor", "plural": "servicemonitors"},
        "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}],
    }
    definitions = "/apis/apiextensions.k8s.io/v1/customresourcedefinitions"
    release.api.call("POST", definitions, {"metadata": {"name": name}, "spec": spec}, tolerate=[409])
    release.kubectl("wait", "--for=condition=Established", f"crd/{name}")


def scrape(release):
    """Logs in to each pod as the ServiceMonitor says, which must permit nothing but monitoring. Returns the password."""
    monitor = json.loads(release.kubectl("get", "servicemonitor", release.fullname, "--output=json"))
    login = monitor["spec"]["endpoints"][0]["basicAuth"]
    user, password = release.secret(**login["username"]), release.secret(**login["password"])
    data = ("GET", "/slowlog") if release.program == "kvstore" else ("POST", f"/admin/{release.program}/backup")
    for pod in release.pods().values():
        assert release.http_status(pod, "GET", "/metrics", user, password) == 200
        assert release.http_status(pod, *data, user, password) == 403
    return password


@under_load
def prometheus_keeps_its_own_password(release):
    define_service_monitors(release)
    release.upgrade({"monitoring.serviceMonitor": True})
    first = scrape(release)
    release.upgrade({"monitoring.serviceMonitor": False})
    release.helm("rollback", *WAIT)
    release.upgrade({})
    assert scrape(release) == first != release.password


def change_the_password(release):
    old, new = release.password, f"password-{release.revision()}"
    release.kubectl("patch", "secret", release.password_secret(), "--patch", json.dumps({"stringData": {"password": new}}))
    release.kubectl("rollout", "restart", f"statefulset/{release.fullname}")
    release.kubectl("rollout", "status", "--timeout=3m", f"statefulset/{release.fullname}")
    release.password = new
    release.settle()

    def statuses(password):
        return {release.http_status(pod, "GET", "/status", "default", password) for pod in release.pods().values()}

    wait_for("only the new password to work", lambda: (statuses(old), statuses(new)) == ({401}, {200}))
    release.history.check()


@under_load
def rolling_upgrade(release):
    before = release.addresses()
    release.upgrade({"image.tag": f"v{release.revision() + 1}"})
    assert before.isdisjoint(release.addresses()), "a pod was not replaced"


@under_load
def rolling_upgrade_pauses_between_pods(release):
    pause = 20
    release.upgrade({"image.tag": "paced", "minReadySeconds": pause})
    times = sorted(datetime.fromisoformat(pod["metadata"]["creationTimestamp"]) for pod in release.pods().values())
    gaps = [(later - earlier).total_seconds() for earlier, later in zip(times, times[1:])]
    assert min(gaps) >= pause, f"the pods were replaced {gaps} s apart"
    release.upgrade({"minReadySeconds": 0})


@under_load
def evict_the_leader(release):
    def evict(name):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": name}}
        return release.api.call("POST", f"{CORE}/pods/{name}/eviction", eviction, tolerate=[429])

    pod = release.leader()
    leader, machine = pod["metadata"]["name"], pod["spec"]["nodeName"]
    follower = min({pod["metadata"]["name"] for pod in release.pods().values()} - {leader})
    release.kubectl("cordon", machine)
    wait_for("the eviction", lambda: evict(leader))
    assert not evict(follower), "the disruption budget allowed a second eviction"
    release.settle()
    release.kubectl("uncordon", machine)


@under_load
def kill_the_leader(release):
    release.kubelet.container(release.leader()).signal(signal.SIGKILL)
    wait_for("the pod to fail", lambda: not all(map(dns.is_ready, release.pods().values())))


@under_load
def delete_the_leader_and_its_volume(release):
    name = release.leader()["metadata"]["name"]
    release.kubectl("delete", f"pvc/data-{name}", f"pod/{name}")


@under_load
def delete_the_first_pod_and_its_volume(release):
    release.kubectl("delete", f"pvc/data-{release.fullname}-0", f"pod/{release.fullname}-0")


@under_load
def restart_all_pods_with_new_addresses(release):
    release.kubectl("delete", "pods", release.selector)


def scale_to(replicas):
    def scale(release):
        before = release.addresses()
        if replicas < len(before):
            # The hardest case: the leader is among the nodes to remove.
            only_first = ["--group=0"] if release.values.get("sharding.enabled") else []
            transfer = "leader", "transfer", str(len(before)), *only_first
            wait_for("the transfer", lambda: release.exec(*transfer).returncode == 0)
        release.upgrade({"replicas": replicas})
        assert len(before & release.addresses()) == min(replicas, len(before)), "scaling restarted a pod"

    scale.__name__ = f"scale_to_{replicas}"
    return under_load(scale)


@under_load
def scale_down_with_kubectl(release):
    replicas = len(release.pods())
    release.kubectl("scale", "statefulset", release.fullname, "--replicas=1")
    wait_for("the pods to stop", lambda: len(release.pods()) == 1)
    # Helm must not confirm it, because the stopped pods are still voters.
    release.apply({"replicas": 1, "shrinkTimeoutSeconds": 10}, succeeds=False)
    release.apply({"replicas": replicas}, "--force-conflicts")


@under_load
def roll_back(release):
    release.helm("rollback", *WAIT)


def break_the_only_pod(release):
    before = release.addresses()
    release.apply({"extraArgs": ["--no-such-flag"]})
    wait_for("the broken pod", lambda: release.addresses() - before)
    release.helm("test", succeeds=False)


@under_load
def repair_by_upgrade(release):
    break_the_only_pod(release)
    release.upgrade({"extraArgs": []})


@under_load
def repair_by_rollback(release):
    break_the_only_pod(release)
    release.helm("rollback", *WAIT)


@under_load
def reinstall_on_retained_volumes(release):
    replicas = len(release.pods())
    release.uninstall()
    release.install({"replicas": replicas})


def lose_all_volumes(release):
    before = release.addresses()
    release.kubectl("delete", "pvc,pods", release.selector)
    wait_for("the new pods", lambda: len(release.addresses() - before) == len(before))
    # An ordinary upgrade must not bootstrap either.
    release.apply({})
    for _ in range(20):
        time.sleep(1)
        assert not any(map(dns.is_ready, release.pods().values())), "the empty pods formed a second cluster"
    for pod in release.pods().values():
        assert Probe(release.kubelet.container(pod), "livenessProbe", initially=False).passes()


def lose_all_volumes_and_restore(release):
    backup = release.exec("backup", "save", "-")
    assert backup.returncode == 0, backup.stderr
    replicas = len(release.pods())
    lose_all_volumes(release)

    name, directory = create_backup_claim(release, "ReadOnlyMany")
    (directory / "monday.backup").write_bytes(backup.stdout)
    release.uninstall()
    restore(release, replicas, name, "monday.backup")


def create_backup_claim(release, mode):
    name = f"{release.name}-backups"
    spec = {"accessModes": [mode], "resources": {"requests": {"storage": "1Gi"}}}
    claim = release.api.call("POST", f"{CORE}/persistentvolumeclaims", {"metadata": {"name": name}, "spec": spec})
    directory = claim_directory(release.api, claim)
    wait_for("the backup volume", directory.exists)
    return name, directory


def restore(release, replicas, claim, file):
    release.delete_volumes()
    values = {"restore.file": f"/restore/{file}", "restore.volume.persistentVolumeClaim.claimName": claim}
    release.install({"replicas": replicas, **values})
    release.history.check()


def roll_back_all_volumes_and_rescue(release):
    claims = {id: f"data-{pod['metadata']['name']}" for id, pod in release.pods().items()}
    volumes = {id: claim_directory(release.api, release.api.get("persistentvolumeclaims", claims[id])) for id in claims}
    for id, pod in sorted(release.pods().items()):
        with release.history.load():
            time.sleep(2)
        # The last snapshot must have all writes, and know of the other nodes' progress.
        time.sleep(1)
        release.kubelet.container(pod).signal(signal.SIGSTOP)
        shutil.copytree(volumes[id] / "node", volumes[id] / "snapshot")
        release.kubelet.container(pod).signal(signal.SIGCONT)
    release.uninstall()
    for volume in volumes.values():
        shutil.rmtree(volume / "node")
        (volume / "snapshot").rename(volume / "node")
    release.helm("install", CHART, *set_flags(release.values))
    wait_for("the pods", lambda: len(release.addresses()) == len(claims))

    def furthest_ahead():
        endpoints = ",".join(f"{address}:6379" for address in release.addresses())
        status = " ".join(release.exec("status", f"--endpoints={endpoints}").stdout.decode().split())
        return re.search(r"no majority can return.* node (\d) is furthest ahead", status)

    ahead = int(wait_for("the advice", furthest_ahead)[1])
    release.uninstall()
    name, _ = create_backup_claim(release, "ReadWriteMany")
    pod = (CHART.parent / "rescue.yaml").read_text().replace("registry.example/", "")
    pod = pod.replace("data-db-kvstore-2", claims[ahead]).replace("claimName: backups", f"claimName: {name}")
    (release.api.directory / "rescue.yaml").write_text(pod)
    release.kubectl("apply", "--filename=rescue.yaml")
    release.kubectl("wait", "--for=jsonpath={.status.phase}=Succeeded", "--timeout=2m", "pod/rescue")
    release.kubectl("delete", "pod/rescue")
    restore(release, len(claims), name, "rescue.backup")


def lose_all_volumes_and_bootstrap_again(release):
    lose_all_volumes(release)
    # The first revision has the bootstrap Job.
    release.helm("rollback", "1")
    release.kubectl("wait", "--for=condition=Complete", "--timeout=2m", f"job/{release.fullname}-bootstrap-1")
    assert not release.membership(), "the rollback formed a second cluster"
    release.upgrade({"bootstrap.revision": release.revision() + 1})
    release.history.acknowledged.clear()
    release.helm("test")
