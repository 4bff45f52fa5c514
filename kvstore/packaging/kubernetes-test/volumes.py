"""Provisions a directory for each PersistentVolumeClaim."""

from control_plane import NAMESPACE


def claim_directory(api, claim):
    return api.directory / "volumes" / f"{claim['metadata']['name']}-{claim['metadata']['uid']}"


def provision(api):
    for claim in api.list("persistentvolumeclaims"):
        directory = claim_directory(api, claim)
        if "volumeName" in claim["spec"] or directory.exists():
            continue
        (directory / "lost+found").mkdir(parents=True)
        spec = {
            "accessModes": claim["spec"]["accessModes"],
            "capacity": claim["spec"]["resources"]["requests"],
            "claimRef": {"namespace": NAMESPACE, "name": claim["metadata"]["name"], "uid": claim["metadata"]["uid"]},
            "hostPath": {"path": str(directory)},
        }
        api.call("POST", "/api/v1/persistentvolumes", {"metadata": {"name": directory.name}, "spec": spec})
