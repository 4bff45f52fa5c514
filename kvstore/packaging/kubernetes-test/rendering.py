"""Checks of the chart that need no cluster."""

import os
import re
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
    ({"auth.existingSecret": "own", "monitoring.passwordKey": "password"}, "auth.key"),
    ({"auth.existingSecret": "own", "monitoring.serviceMonitor": True}, "monitoring.passwordKey"),
    ({"restore.volume.persistentVolumeClaim.claimName": "backups"}, "restore.file"),
]

# Values, the Secrets that the chart generates, and the Secret and the key of Prometheus' password.
SCRAPED = {"monitoring.serviceMonitor": True}
PASSWORDS = [
    ({}, ["db"], None),
    ({"auth.existingSecret": "own"}, [], None),
    (SCRAPED, ["db", "db-monitor"], ("db-monitor", "password")),
    (SCRAPED | {"auth.key": "admin"}, ["db", "db-monitor"], ("db-monitor", "password")),
    (SCRAPED | {"auth.existingSecret": "own", "monitoring.passwordKey": "look"}, [], ("own", "look")),
    (SCRAPED | {"auth.enabled": False}, [], None),
]


def check_passwords(render, program, values, generated, monitor):
    values = values | {"program": program, "fullnameOverride": "db"}
    rendered = render(values)
    context = f"{values}:\n{rendered}"
    # Only hooks, which neither an upgrade nor a rollback replaces or deletes, have a password.
    secrets = [manifest for manifest in rendered.split("\n---\n") if "\nkind: Secret\n" in manifest]
    secrets = [secret for secret in secrets if "\n  username: " not in secret]
    assert sorted(re.search(r"\n  name: (.+)", secret)[1] for secret in secrets) == generated, context
    assert all("helm.sh/hook: pre-install,pre-upgrade\n" in secret for secret in secrets), context
    assert len({secret.split()[-1] for secret in secrets}) == len(secrets), "two passwords are the same"

    scraped = re.search(r'password: {name: "(.+)", key: "(.+)"}', rendered)
    assert (scraped and scraped.groups()) == monitor, context
    variable = f"{program.upper()}_MONITOR_PASSWORD_FILE"
    mounted = re.search(r'name: monitor-password\n +secret: {secretName: "(.+)"', rendered)
    read = re.findall(variable + r", value: /secrets/monitor/(.+)}", rendered)
    assert (mounted and (mounted[1], *read)) == monitor and (variable in rendered) == bool(monitor), context

    is_open = f'{program.upper()}_ALLOW_UNAUTHENTICATED_ACCESS, value: "true"' in rendered
    has_password = f"{program.upper()}_PASSWORD_FILE" in rendered
    assert has_password == values.get("auth.enabled", True) and is_open != has_password, context
    assert "--monitor-password" not in rendered and "--allow-" not in rendered, "an older image would not start"


def check_rendering(directory):
    def run(*command, succeeds=True):
        env = {"PATH": os.environ["PATH"], "HOME": str(directory), "HELM_NAMESPACE": "test"}
        result = subprocess.run(command, cwd=directory, env=env, capture_output=True, text=True)
        assert (result.returncode == 0) == succeeds, result
        return result.stdout if succeeds else result.stderr

    for values, name in INVALID:
        error = run("helm", "template", CHART, *set_flags(IMAGE | values), succeeds=False)
        assert name in error, error

    def render(values):
        return run("helm", "template", CHART, *set_flags(IMAGE | values))

    for program in "kvstore", "orders":
        for row in PASSWORDS:
            check_passwords(render, program, *row)
        flags = set_flags(IMAGE | MONITORING | {"program": program})
        run("helm", "lint", "--strict", CHART, *flags)
        manifests = run("helm", "template", "db", CHART, *flags).split("\n---\n")
        (manifest,) = [manifest for manifest in manifests if "kind: PrometheusRule" in manifest]
        rules = textwrap.dedent(manifest.partition("\nspec:\n")[2])
        selects_others = "job=~" in rules or "SERVICE" in rules
        assert f'job="{program}/test/db"' in rules and not selects_others, "the alerts must select only this release"
        (directory / "rules.yml").write_text(rules)
        run("promtool", "check", "rules", "rules.yml")

    rendered = render({"ipv6": True, "serviceAccountName": "archiver"})
    assert "--peer=[::]:7101" in rendered and "0.0.0.0" not in rendered and 'serviceAccountName: "archiver"' in rendered


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        check_rendering(Path(temporary))
