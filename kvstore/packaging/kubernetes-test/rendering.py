"""Checks of the chart that need no pods."""

import textwrap

from release import CHART, set_flags

IMAGE = {"image.repository": "kvstore", "image.tag": "v1"}
MONITORING = {"monitoring.serviceMonitor": True, "monitoring.alerts": True, "tls.existingSecret": "tls"}

# Values to reject, and what the error must name.
INVALID = [
    ({"replicas": 0}, "replicas"),
    ({"replicaCount": 3}, "replicaCount"),
    ({"membership.voters": 4}, "voters"),
    ({"program": "orders", "auth.enabled": False}, "auth.enabled"),
    ({"restore.volume.persistentVolumeClaim.claimName": "backups"}, "restore.file"),
]


def check_rendering(api):
    for values, name in INVALID:
        error = api.run("helm", "template", CHART, *set_flags(IMAGE | values), succeeds=False)
        assert name in error, error

    flags = set_flags(IMAGE | MONITORING)
    api.run("helm", "lint", "--strict", CHART, *flags)
    manifests = api.run("helm", "template", "db", CHART, *flags).split("\n---\n")
    (manifest,) = [manifest for manifest in manifests if "kind: PrometheusRule" in manifest]
    rules = textwrap.dedent(manifest.partition("\nspec:\n")[2])
    assert 'job="kvstore/test/db"' in rules and "job=~" not in rules, "the alerts must select only this release"
    (api.directory / "rules.yml").write_text(rules)
    api.run("promtool", "check", "rules", "rules.yml")
