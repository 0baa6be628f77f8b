"""CRDs of TiDB Operator v2, written by hand because its Go types are not published. They contain the rules for clients.

Source: tidb-operator api/core/v1alpha1 (cluster_types.go, pd_types.go, tikv_types.go, common_types.go).
"""

from typing import Any

Schema = dict[str, Any]

TEXT: Schema = {"type": "string"}
NUMBER: Schema = {"type": "integer"}
FLAG: Schema = {"type": "boolean"}
ANYTHING: Schema = {"type": "object", "x-kubernetes-preserve-unknown-fields": True}
QUANTITY: Schema = {"anyOf": [{"type": "integer"}, {"type": "string"}], "x-kubernetes-int-or-string": True}
VERSION = r"^(v)?(0|[1-9]\d*)\.(0|[1-9]\d*)\.(0|[1-9]\d*)(-[0-9A-Za-z.-]+)?$"


def obj(required: tuple[str, ...] = (), rules: tuple[tuple[str, str], ...] = (), **fields: Schema) -> Schema:
    """An object; `rules` are expressions with their messages."""
    made: Schema = {"type": "object", "properties": fields}
    if required:
        made["required"] = list(required)
    if rules:
        made["x-kubernetes-validations"] = [{"rule": rule, "message": message} for rule, message in rules]
    return made


def many(item: Schema) -> Schema:
    return {"type": "array", "items": item}


CONDITIONS = many(
    obj(
        ("type", "status", "reason", "message", "lastTransitionTime"),
        type=TEXT,
        status=TEXT,
        reason=TEXT,
        message=TEXT,
        observedGeneration=NUMBER,
        lastTransitionTime={"type": "string", "format": "date-time"},
    )
)
CLUSTER = obj(
    rules=(("size(self.metadata.name) <= 37", "name must not exceed 37 characters"),),
    apiVersion=TEXT,
    kind=TEXT,
    metadata={"type": "object"},
    spec=obj(
        rules=(
            (
                "has(oldSelf.tlsCluster) == has(self.tlsCluster) && "
                "(!has(self.tlsCluster) || self.tlsCluster.enabled == oldSelf.tlsCluster.enabled)",
                "tlsCluster is immutable",
            ),
        ),
        paused=FLAG,
        tlsCluster=obj(enabled=FLAG),
        security=ANYTHING,
        suspendAction=obj(suspendCompute=FLAG),
        upgradePolicy=TEXT,
        customizedPDServiceName=TEXT,
    ),
    status=obj(("id",), id=TEXT, pd=TEXT, observedGeneration=NUMBER, conditions=CONDITIONS, components=many(ANYTHING)),
)


def group(*rules: tuple[str, str], **more: Schema) -> Schema:
    """A group of instances. `rules` apply to its spec."""
    volume = obj(
        ("name", "mounts", "storage"),
        name=TEXT,
        storage=QUANTITY,
        storageClassName=TEXT,
        mounts=many(obj(type=TEXT, mountPath=TEXT, subPath=TEXT)),
    )
    has_data = "has(self.volumes) && self.volumes.exists(v, v.name == 'data')"
    template = obj(
        ("version", "volumes"),
        rules=((has_data, "data volume must be configured"),),
        version={**TEXT, "pattern": VERSION},
        image=TEXT,
        config=TEXT,
        volumes={**many(volume), "maxItems": 256},
        resources=ANYTHING,
        server=ANYTHING,
        security=ANYTHING,
        overlay=ANYTHING,
    )
    status = obj(
        observedGeneration=NUMBER,
        version=TEXT,
        selector=TEXT,
        replicas=NUMBER,
        readyReplicas=NUMBER,
        currentReplicas=NUMBER,
        updatedReplicas=NUMBER,
        currentRevision=TEXT,
        updateRevision=TEXT,
        conditions=CONDITIONS,
    )
    spec = obj(
        ("cluster", "replicas", "template"),
        rules=rules,
        cluster=obj(("name",), name=TEXT),
        replicas={**NUMBER, "minimum": 0},
        template=obj(("spec",), metadata=ANYTHING, spec=template),
        minReadySeconds=NUMBER,
        schedulePolicies=many(ANYTHING),
        **more,
    )
    return obj(apiVersion=TEXT, kind=TEXT, metadata={"type": "object"}, spec=spec, status=status)


BOOTSTRAPPED = (
    "(has(self.bootstrapped) && self.bootstrapped) || self.replicas == oldSelf.replicas",
    "replicas cannot be changed when bootstrapped is false",
)
KINDS = {
    "Cluster": CLUSTER,
    "PDGroup": group(BOOTSTRAPPED, bootstrapped=FLAG),
    "TiKVGroup": group(),
    "TiDBGroup": group(),
    "TiFlashGroup": group(),
    "TSOGroup": group(),
    "SchedulingGroup": group(),
}


def crd(kind: str) -> dict[str, Any]:
    """Return the definition of a kind."""
    plural = kind.lower() + "s"
    subresources: dict[str, Any] = {"status": {}}
    if kind != "Cluster":
        paths = {"specReplicasPath": ".spec.replicas", "statusReplicasPath": ".status.replicas"}
        subresources["scale"] = {**paths, "labelSelectorPath": ".status.selector"}
    version = {"name": "v1alpha1", "served": True, "storage": True, "subresources": subresources}
    return {
        "apiVersion": "apiextensions.k8s.io/v1",
        "kind": "CustomResourceDefinition",
        "metadata": {"name": f"{plural}.core.pingcap.com"},
        "spec": {
            "group": "core.pingcap.com",
            "names": {"kind": kind, "listKind": f"{kind}List", "plural": plural, "singular": kind.lower()},
            "scope": "Namespaced",
            "versions": [{**version, "schema": {"openAPIV3Schema": KINDS[kind]}}],
        },
    }
