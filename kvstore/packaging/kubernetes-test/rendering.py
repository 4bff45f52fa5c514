"""Checks of the chart that need no cluster."""

import os
import subprocess
import tempfile
import textwrap
from pathlib import Path

from release import CHART, set_flags

IMAGE = {"image.repository": "kvstore", "image.tag": "v1"}
MONITORING = {"monitoring.serviceMonitor": True, "monitoring.alerts": True, "tls.existingSecret": "tls"}

# Values to reject, and what the error must name.
INVALID = [
    ({"replicas": 0}, "replicas"),
    ({"monitoring.passwordKey": "monitor"}, "auth.existingSecret"),
    ({"replicaCount": 3}, "replicaCount"),
    ({"membership.voters": 4}, "voters"),
    ({"program": "orders", "auth.enabled": False}, "auth.enabled"),
    ({"restore.volume.persistentVolumeClaim.claimName": "backups"}, "restore.file"),
]


def check_rendering(directory):
    def run(*command, succeeds=True):
        env = {"PATH": os.environ["PATH"], "HOME": str(directory), "HELM_NAMESPACE": "test"}
        result = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True)
        assert (result.returncode == 0) == succeeds, result
        return result.stdout if succeeds else result.stderr

    for values, name in INVALID:
        error = run("helm", "template", CHART, *set_flags(IMAGE | values), succeeds=False)
        assert name in error, error

    for program in "kvstore", "orders":
        flags = set_flags(IMAGE | MONITORING | {"program": program})
        run("helm", "lint", "--strict", CHART, *flags)
        manifests = run("helm", "template", "db", CHART, *flags).split("\n---\n")
        (manifest,) = [manifest for manifest in manifests if "kind: PrometheusRule" in manifest]
        rules = textwrap.dedent(manifest.partition("\nspec:\n")[2])
        selects_others = "job=~" in rules or "SERVICE" in rules
        assert f'job="{program}/test/db"' in rules and not selects_others, "the alerts must select only this release"
        (directory / "rules.yml").write_text(rules)
        run("promtool", "check", "rules", "rules.yml")

    rendered = run("helm", "template", CHART, *set_flags(IMAGE | {"ipv6": True, "serviceAccountName": "archiver"}))
    assert "--peer=[::]:7101" in rendered and "0.0.0.0" not in rendered and 'serviceAccountName: "archiver"' in rendered


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        check_rendering(Path(temporary))
