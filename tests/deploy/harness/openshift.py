"""Admission policies that imitate the two rules of OpenShift that concern Quorate."""

from collections.abc import Mapping

from harness.kubernetes import SERVICE_SUBNET, Kubernetes

ASSIGNED_ID = 1000660000


def imitate_openshift(cluster: Kubernetes) -> None:
    cluster.define("security.openshift.io", "Marker")

    context = "object.spec.securityContext"
    assigned = f"Object.spec.securityContext{{runAsUser: {ASSIGNED_ID}, fsGroup: {ASSIGNED_ID}}}"
    patch = {"expression": f"Object{{spec: Object.spec{{securityContext: {assigned}}}}}"}
    assign = {
        "matchConditions": [{"name": "unset", "expression": f"!has({context}.runAsUser) && !has({context}.fsGroup)"}],
        "reinvocationPolicy": "Never",
        "mutations": [{"patchType": "ApplyConfiguration", "applyConfiguration": patch}],
    }
    _add_policy(cluster, "Mutating", "pods", assign, {})

    may_use_service_addresses = 'authorizer.requestResource.subresource("restricted").check("create").allowed()'
    is_service = f'cidr("{SERVICE_SUBNET}").containsIP'
    for resource, is_allowed in [
        ("pods", f"{context}.runAsUser == {ASSIGNED_ID}"),
        (
            "endpoints",
            f"!object.?subsets.orValue([]).exists(s, s.?addresses.orValue([]).exists(a, {is_service}(a.ip)))",
        ),
        ("endpointslices", f"object.endpoints == null || !object.endpoints.exists(e, {is_service}(e.addresses[0]))"),
    ]:
        rule = is_allowed if resource == "pods" else f"{is_allowed} || {may_use_service_addresses}"
        _add_policy(
            cluster, "Validating", resource, {"validations": [{"expression": rule}]}, {"validationActions": ["Deny"]}
        )


def _add_policy(
    cluster: Kubernetes, action: str, resource: str, spec: Mapping[str, object], binding: Mapping[str, object]
) -> None:
    version = "admissionregistration.k8s.io/" + ("v1beta1" if action == "Mutating" else "v1")
    rule = {"apiGroups": ["*"], "apiVersions": ["v1"], "operations": ["CREATE", "UPDATE"], "resources": [resource]}
    cluster.create(
        version, f"{action}AdmissionPolicy", resource, {"matchConstraints": {"resourceRules": [rule]}, **spec}
    )
    cluster.create(version, f"{action}AdmissionPolicyBinding", resource, {"policyName": resource, **binding})
