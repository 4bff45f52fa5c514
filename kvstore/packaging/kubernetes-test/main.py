"""Tests the Helm chart against Kubernetes' control plane, with a stand-in for the kubelet."""

import argparse
import os
import shutil
import subprocess
import tempfile
import time
from pathlib import Path

from control_plane import ControlPlane
from dns import Dns
from kubelet import POD_NETWORK, Kubelet
from release import Release
from suites import SUITES
from waiting import spawn


def parse_arguments():
    parser = argparse.ArgumentParser(prog=".ci/helpers/kubernetes", description=__doc__)
    parser.add_argument("suite", nargs="?", default="short", choices=[*SUITES, "all"])
    parser.add_argument("--kvstore", type=Path, required=True, help="the kvstore binary")
    parser.add_argument("--orders", type=Path, required=True, help="the binary of the orders example")
    parser.add_argument("--tenants", type=Path, required=True, help="the binary of the tenants example")
    parser.add_argument("--dns-ttl", type=int, default=2, metavar="SECONDS", help="how long DNS answers are cached")
    parser.add_argument("--keep", action="store_true", help="keep the logs even if the test passes")
    return parser.parse_args()


def run_suite(kubelet, name, suite):
    release = Release(kubelet, name, suite.program, suite.values)
    for scenario in suite.scenarios:
        print(time.strftime("%T", time.gmtime()), f"{name}: {scenario.__name__.replace('_', ' ')}")
        try:
            scenario(release)
        except Exception:
            print_state(release)
            raise
    release.uninstall()


def print_state(release):
    print(release.kubectl("get", "statefulsets,jobs,pods,pvc", "--output=wide"))
    for worker in list(release.kubelet.workers.values()):
        if not worker.deleted.is_set():
            log = worker.container.directory / "log"
            print(log, *log.read_text().splitlines()[-10:], sep="\n    ")


def main():
    arguments = parse_arguments()
    suites = {name: suite for name, suite in SUITES.items() if arguments.suite in (name, "all")}
    images = {suite.program: getattr(arguments, suite.program).resolve(strict=True) for suite in suites.values()}
    # The test uses fixed ports, and relies on the kernel to end all its processes when process 1 exits.
    if os.getpid() != 1 or subprocess.check_output(["ip", "link", "show", "up"]):
        raise SystemExit("this test needs new network and PID namespaces: run it with .ci/helpers/kubernetes")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    subprocess.run(["ip", "address", "add", str(POD_NETWORK), "dev", "lo"], check=True)

    started = time.monotonic()
    directory = Path(tempfile.mkdtemp(prefix="kubernetes-test-"))
    print(f"logs and volumes: {directory}")
    api = ControlPlane(directory)
    kubelet = Kubelet(api, images)
    spawn(kubelet.run)
    spawn(Dns(kubelet, arguments.dns_ttl).serve)
    for name, suite in suites.items():
        run_suite(kubelet, name, suite)
    print(f"passed in {time.monotonic() - started:.0f} s")
    if not arguments.keep:
        shutil.rmtree(directory, ignore_errors=True)


if __name__ == "__main__":
    main()
