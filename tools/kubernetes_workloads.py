"""Builds the Kubernetes resources of the services, the console and the backup job."""

from collections.abc import Sequence
from typing import Any, TypeAlias

from cluster.deployment.topology import Node, build_node_config
from cluster.spec import ServiceSpec
from tools.compose import KEYS_FILE, as_variables

Manifest: TypeAlias = dict[str, Any]

PART_OF = {"app.kubernetes.io/part-of": "orrery"}
ZONE_LABEL = "topology.kubernetes.io/zone"
SPREAD_LABELS = ("kubernetes.io/hostname", ZONE_LABEL)
_USER_ID = 10379
_MOUNTS: dict[str, Manifest] = {
    "data": {"mountPath": "/var/lib/orrery"},
    "keys": {"mountPath": "/run/orrery", "readOnly": True},
    "tls": {"mountPath": "/run/orrery-tls", "readOnly": True},
    "scratch": {"mountPath": "/tmp"},  # noqa: S108 - a private volume of the pod
}
_VOLUMES: dict[str, Manifest] = {
    "data": {"emptyDir": {}},
    "keys": {"secret": {"secretName": "orrery-keys", "defaultMode": 0o440}},
    "tls": {"secret": {"secretName": "orrery-tls", "defaultMode": 0o440, "optional": True}},
    "scratch": {"emptyDir": {}},
}
_NAMESPACE_VARIABLE = {"name": "POD_NAMESPACE", "valueFrom": {"fieldRef": {"fieldPath": "metadata.namespace"}}}
_TLS_VARIABLES = {"configMapRef": {"name": "orrery-tls", "optional": True}}
_BACKUP_VARIABLES = [{"secretRef": {"name": "orrery-backup"}}, _TLS_VARIABLES]


def service_resources(spec: ServiceSpec, nodes: Sequence[Node]) -> list[Manifest]:
    """Returns a service's StatefulSet, Services, disruption budget and network policy."""
    name = spec.name
    labels = _labels(spec.name)
    node = next(node for node in nodes if node.service is spec)
    ports = _ports(node, "port", internal=False)
    # Pods must resolve each other's names before they are ready.
    headless = {"clusterIP": "None", "publishNotReadyAddresses": True, "selector": labels}
    # Client ports are open to all pods, and the other ports only to the cluster's pods.
    ingress = [
        {"ports": [{key: value for key, value in port.items() if key != "name"} for port in ports]},
        {"from": [{"podSelector": {"matchLabels": PART_OF}}]},
    ]
    return [
        _stateful_set(spec, nodes),
        _resource("v1", "Service", f"{name}-nodes", headless),
        _resource("v1", "Service", name, {"selector": labels, "ports": ports}),
        _resource("policy/v1", "PodDisruptionBudget", name, {"maxUnavailable": 1, "selector": {"matchLabels": labels}}),
        _network_policy(name, ingress=ingress),
    ]


def restore_patch(spec: ServiceSpec, nodes: Sequence[Node]) -> Manifest:
    """Returns the patch that adds an init container, which restores a backup if the pod's volume is empty."""
    args = ["restore", "$(BACKUP_PLACE)", "--copy", "$(BACKUP_COPY)", "--member", spec.name]
    container = _container("restore", args, list(_MOUNTS), envFrom=_BACKUP_VARIABLES, env=_environment(spec, nodes))
    return _resource("apps/v1", "StatefulSet", spec.name, {"template": {"spec": {"initContainers": [container]}}})


def console_resources() -> list[Manifest]:
    """Returns the console's Deployment, and a network policy that denies all ingress."""
    volumes = ["tls", "scratch"]
    labels = _labels("console")
    container = _container(
        "console",
        ["console", "--registry", "registry:8500", "--listen", "0.0.0.0:23980", "--insecure"],
        volumes,
        envFrom=[_TLS_VARIABLES],
        ports=[{"name": "http", "containerPort": 23980}],
        resources={"requests": {"cpu": "20m", "memory": "64Mi"}},
        readinessProbe={"httpGet": {"path": "/readyz", "port": "http"}},
    )
    template = {"metadata": {"labels": labels}, "spec": _pod(container, volumes)}
    spec = {"selector": {"matchLabels": labels}, "template": template}
    return [_resource("apps/v1", "Deployment", "console", spec), _network_policy("console")]


def backup_cron_job() -> Manifest:
    """Returns the hourly backup job."""
    volumes = ["keys", "tls", "scratch"]
    container = _container(
        "backup",
        ["backup", "$(BACKUP_PLACE)", "--registry", "registry:8500", "--keep", "24"],
        volumes,
        envFrom=_BACKUP_VARIABLES,
        env=[{"name": "ORRERY_MEMBERSHIP__KEYS_FILE", "value": "/run/orrery/membership.keys"}],
    )
    template = {
        # Only pods with the cluster's label can reach the backup ports.
        "metadata": {"labels": _labels("backup") | PART_OF},
        "spec": _pod(container, ["tls", "keys", "scratch"], restartPolicy="Never"),
    }
    spec = {
        "schedule": "0 * * * *",
        "concurrencyPolicy": "Forbid",
        "startingDeadlineSeconds": 1800,
        "jobTemplate": {"spec": {"activeDeadlineSeconds": 21600, "backoffLimit": 0, "template": template}},
    }
    job = _resource("batch/v1", "CronJob", "backup", spec)
    job["metadata"]["namespace"] = "orrery"
    return job


def users_patches(kv_peers: Manifest) -> list[Manifest]:
    """Returns the patches that give the console and the backup job the variable `kv_peers` and the cluster key."""
    env = [_NAMESPACE_VARIABLE, kv_peers]
    console = {
        "name": "console",
        "env": [*env, {"name": "ORRERY_MEMBERSHIP__KEYS_FILE", "value": KEYS_FILE}],
        "volumeMounts": [{"name": "keys", **_MOUNTS["keys"]}],
    }
    console_pod = {"containers": [console], "volumes": [{"name": "keys", **_VOLUMES["keys"]}]}
    job = {"template": {"spec": {"containers": [{"name": "backup", "env": env}]}}}
    return [
        _resource("apps/v1", "Deployment", "console", {"template": {"spec": console_pod}}),
        _resource("batch/v1", "CronJob", "backup", {"jobTemplate": {"spec": job}}),
    ]


def _stateful_set(spec: ServiceSpec, nodes: Sequence[Node]) -> Manifest:
    name = spec.name
    labels = _labels(spec.name)
    own = [node for node in nodes if node.service is spec]
    health = {"httpGet": {"path": "/healthz", "port": "admin"}}
    container = _container(
        name,
        ["serve", name, "--insecure"],
        list(_MOUNTS),
        envFrom=[_TLS_VARIABLES],
        env=_environment(spec, nodes),
        ports=_ports(own[0], "containerPort", internal=True),
        resources={"requests": {"cpu": "250m", "memory": "512Mi"}},
        startupProbe={**health, "periodSeconds": 2, "failureThreshold": 300},
        livenessProbe={**health, "periodSeconds": 10, "timeoutSeconds": 5, "failureThreshold": 6},
        readinessProbe={"httpGet": {"path": "/readyz", "port": "admin"}, "periodSeconds": 5, "timeoutSeconds": 5},
    )
    spread = {"maxSkew": 1, "whenUnsatisfiable": "ScheduleAnyway", "labelSelector": {"matchLabels": labels}}
    pod = _pod(
        container,
        ["keys", "tls", "scratch", *([] if spec.has_members else ["data"])],
        # Longer than a node needs to transfer leadership, leave the cluster and close its log.
        terminationGracePeriodSeconds=30,
        topologySpreadConstraints=[{"topologyKey": key, **spread} for key in SPREAD_LABELS],
    )
    pod["securityContext"]["fsGroupChangePolicy"] = "OnRootMismatch"
    stateful_set: Manifest = {
        "replicas": len(own),
        "ordinals": {"start": 1},
        "serviceName": f"{name}-nodes",
        # Pods must start together to form a quorum. Updates still replace one pod at a time.
        "podManagementPolicy": "Parallel",
        "selector": {"matchLabels": labels},
        "template": {"metadata": {"labels": labels}, "spec": pod},
    }
    if spec.has_members:
        claim = {"accessModes": ["ReadWriteOnce"], "resources": {"requests": {"storage": "20Gi"}}}
        stateful_set["volumeClaimTemplates"] = [{"metadata": {"name": "data"}, "spec": claim}]
    return _resource("apps/v1", "StatefulSet", name, stateful_set)


def _resource(api_version: str, kind: str, name: str, spec: Manifest) -> Manifest:
    return {"apiVersion": api_version, "kind": kind, "metadata": {"name": name}, "spec": spec}


def _labels(name: str) -> dict[str, str]:
    return {"app.kubernetes.io/name": name}


def _network_policy(name: str, **rules: object) -> Manifest:
    spec = {"podSelector": {"matchLabels": _labels(name)}, "policyTypes": ["Ingress"], **rules}
    return _resource("networking.k8s.io/v1", "NetworkPolicy", name, spec)


def _pod(container: Manifest, volumes: Sequence[str], **fields: object) -> Manifest:
    return {
        "automountServiceAccountToken": False,
        "enableServiceLinks": False,
        "securityContext": {
            "runAsNonRoot": True,
            "runAsUser": _USER_ID,
            "runAsGroup": _USER_ID,
            "fsGroup": _USER_ID,
            "seccompProfile": {"type": "RuntimeDefault"},
        },
        **fields,
        "containers": [container],
        "volumes": [{"name": name, **_VOLUMES[name]} for name in volumes],
    }


def _container(name: str, args: list[str], volumes: Sequence[str], **fields: object) -> Manifest:
    return {
        "name": name,
        "image": "orrery",
        "args": args,
        **fields,
        "securityContext": {
            "allowPrivilegeEscalation": False,
            "readOnlyRootFilesystem": True,
            "capabilities": {"drop": ["ALL"]},
        },
        "volumeMounts": [{"name": volume, **_MOUNTS[volume]} for volume in volumes],
    }


def _environment(spec: ServiceSpec, nodes: Sequence[Node]) -> list[Manifest]:
    node = next(node for node in nodes if node.service is spec)
    settings = build_node_config(node, nodes, cluster="orrery", data_dir="/var/lib/orrery", keys_file=KEYS_FILE)
    variables: list[Manifest] = [
        {"name": "ORRERY_NODE", "valueFrom": {"fieldRef": {"fieldPath": "metadata.name"}}},
        _NAMESPACE_VARIABLE,
    ]
    for key, value in as_variables(settings).items():
        if key != "ORRERY_NODE":
            # Per-pod values are derived from the pod's name.
            per_pod = value.replace(f"{node.name}.", "$(ORRERY_NODE).") if key.endswith("__ADVERTISE") else value
            variables.append({"name": key, "value": per_pod})
    if spec.has_members:
        source = {"configMapKeyRef": {"name": "orrery-members", "key": spec.name, "optional": True}}
        variables.append({"name": f"ORRERY_{spec.name.upper()}__ADDED_MEMBERS", "valueFrom": source})
    return variables


def _ports(node: Node, field: str, *, internal: bool) -> list[Manifest]:
    ports: list[Manifest] = []
    for name, spec in node.service.ports.items():
        if internal or not spec.is_inner:
            label = name.replace("_", "-")  # Kubernetes rejects underscores in port names.
            ports.append({"name": label, field: node.ports[name]})
            if spec.has_datagrams:
                ports.append({"name": f"{label}-udp", field: node.ports[name], "protocol": "UDP"})
    return ports
