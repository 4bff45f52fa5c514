"""The sequences of scenarios. Each suite has its own release."""

from collections import namedtuple

import scenarios as s

Suite = namedtuple("Suite", "program values scenarios")
SENTINEL = {"sentinel.enabled": True, "sentinel.withoutPassword": True}

SUITES = {
    "short": Suite("kvstore", {"shutdownDelaySeconds": 0, "readinessProbe.periodSeconds": 1}, [
        s.install,
        s.rolling_upgrade,
        s.evict_the_leader,
        s.delete_the_leader_and_its_volume,
        s.scale_to(5),
        s.scale_to(3),
        s.restart_all_pods_with_new_addresses,
    ]),
    "lifecycle": Suite("kvstore", SENTINEL, [
        s.install,
        s.delete_the_leader_and_its_volume,
        s.only_sentinel_answers_without_the_password,
        s.rolling_upgrade_pauses_between_pods,
        s.evict_the_leader,
        s.kill_the_leader,
        s.scale_to(5),
        s.scale_to(3),
        s.scale_to(5),  # on the volumes of the removed nodes
        s.roll_back,  # to 3 pods
        s.scale_down_with_kubectl,
        s.restart_all_pods_with_new_addresses,
        s.reinstall_on_retained_volumes,
        s.lose_all_volumes_and_restore,
        s.delete_the_first_pod_and_its_volume,  # must not restore again
    ]),
    "rescue": Suite("kvstore", {"shutdownDelaySeconds": 0, "readinessProbe.periodSeconds": 1}, [
        s.install,
        s.roll_back_all_volumes_and_rescue,
    ]),
    "passwords": Suite("kvstore", {"shutdownDelaySeconds": 0, "readinessProbe.periodSeconds": 1}, [
        s.install,
        s.prometheus_keeps_its_own_password,
        s.change_the_password,
        s.delete_the_leader_and_its_volume,
    ]),
    "single": Suite("kvstore", {"replicas": 1, "auth.enabled": False}, [
        s.install,
        s.repair_by_rollback,
        s.repair_by_upgrade,
        s.scale_to(3),
        s.delete_the_first_pod_and_its_volume,
        s.scale_to(1),
        s.lose_all_volumes_and_bootstrap_again,
    ]),
    "tls": Suite("kvstore", SENTINEL, [
        s.create_secrets,
        s.install,
        s.only_sentinel_answers_without_the_password,
        s.rolling_upgrade,
        s.delete_the_leader_and_its_volume,
        s.scale_to(5),
        s.scale_to(3),
    ]),
    "sharded": Suite("kvstore", {"sharding.enabled": True, "sharding.groups": 8}, [
        s.install,
        s.scale_to(5),
        s.rolling_upgrade,
        s.delete_the_first_pod_and_its_volume,
        s.restart_all_pods_with_new_addresses,
        s.scale_to(3),
    ]),
    "service": Suite("orders", {}, [
        s.install,
        s.rolling_upgrade,
        s.evict_the_leader,
        s.delete_the_leader_and_its_volume,
        s.scale_to(5),
        s.scale_to(3),
        s.scale_to(5),
        s.roll_back,
        s.restart_all_pods_with_new_addresses,
        s.lose_all_volumes_and_restore,
        s.delete_the_first_pod_and_its_volume,
    ]),
    "sharded-service": Suite("tenants", {"sharding.enabled": True}, [
        s.install,
        s.scale_to(5),
        s.rolling_upgrade,
        s.scale_down_with_kubectl,
        s.scale_to(3),
    ]),
    "service-tls": Suite("orders", {"replicas": 1}, [
        s.create_secrets,
        s.install,
        s.prometheus_keeps_its_own_password,
        s.scale_to(3),
        s.change_the_password,
        s.delete_the_leader_and_its_volume,
        s.scale_to(1),
    ]),
    "service-open": Suite("orders", {"auth.enabled": False}, [
        s.install,
        s.delete_the_leader_and_its_volume,
    ]),
}
