{{- define "operator.name" -}}
{{ ternary .Release.Name (printf "%s-quorate-operator" .Release.Name) (contains "quorate-operator" .Release.Name) }}
{{- end }}

{{- define "operator.selector" -}}
app.kubernetes.io/name: quorate-operator
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "operator.labels" -}}
{{ include "operator.selector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{/* The namespaces to cover, separated by commas. Empty for all. */}}
{{- define "operator.namespaces" -}}
{{- if not .Values.allNamespaces -}}
{{ .Values.namespaces | default (list .Release.Namespace) | join "," }}
{{- else if .Values.namespaces -}}
{{ fail "set only one of namespaces and allNamespaces" }}
{{- end -}}
{{- end }}

{{/* What the operator does in the namespaces that it covers. It reads Secrets by name, and cannot list them. */}}
{{- define "operator.rules" -}}
- {apiGroups: [quorate.io], resources: [quorateclusters, keyspaces], verbs: [get, list, watch, patch]}
- {apiGroups: [quorate.io], resources: [quorateclusters/status, keyspaces/status], verbs: [patch]}
- {apiGroups: [""], resources: [secrets], verbs: [get, create, patch, delete]}
{{- /* Kubernetes may ask for `delete` before an existing object gets a new owner, as after --cascade=orphan. */}}
- {apiGroups: [""], resources: [services, endpoints, configmaps], verbs: [get, create, patch, delete]}
- {apiGroups: [""], resources: [events], verbs: [list]}
- {apiGroups: [""], resources: [pods], verbs: [list, delete]}
- {apiGroups: [""], resources: [namespaces, pods/log], verbs: [get]}
- {apiGroups: [""], resources: [persistentvolumeclaims], verbs: [list, create, patch, delete]}
- {apiGroups: [apps], resources: [statefulsets], verbs: [get, create, patch, delete]}
- {apiGroups: [batch], resources: [jobs], verbs: [get, create, patch, delete]}
- {apiGroups: [policy], resources: [poddisruptionbudgets], verbs: [get, create, patch, delete]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices], verbs: [get, create, patch, delete]}
- {apiGroups: [networking.k8s.io], resources: [networkpolicies], verbs: [get, create, patch, delete]}
- {apiGroups: [monitoring.coreos.com], resources: [servicemonitors], verbs: [get, create, patch, delete]}
- {apiGroups: [events.k8s.io], resources: [events], verbs: [create, patch]}
{{- if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
{{- /* OpenShift asks for these before an endpoint may have a Service's address, as a keyspace's DNS name does. */}}
- {apiGroups: [""], resources: [endpoints/restricted], verbs: [create]}
- {apiGroups: [discovery.k8s.io], resources: [endpointslices/restricted], verbs: [create]}
{{- end }}
{{- end }}

{{/* A role and its binding to the operator. Takes (list $ NAME NAMESPACE RULES). Without a namespace it applies to all. */}}
{{- define "operator.role" -}}
{{- $root := index . 0 }}{{ $name := index . 1 }}{{ $namespace := index . 2 }}
{{- $kind := ternary "ClusterRole" "Role" (empty $namespace) }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}
metadata:
  name: {{ $name }}
  {{- with $namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{- include "operator.labels" $root | nindent 4 }}
rules: {{- index . 3 | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ $kind }}Binding
metadata:
  name: {{ $name }}
  {{- with $namespace }}
  namespace: {{ quote . }}
  {{- end }}
  labels: {{- include "operator.labels" $root | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: {{ $kind }}, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ include "operator.name" $root }}, namespace: {{ quote $root.Release.Namespace }}}
{{- end }}

{{- define "operator.leaseRules" -}}
- {apiGroups: [coordination.k8s.io], resources: [leases], verbs: [create]}
- {apiGroups: [coordination.k8s.io], resources: [leases], resourceNames: [{{ include "operator.name" . }}], verbs: [get, update]}
{{- end }}

{{- define "operator.nodeRules" -}}
- {apiGroups: [""], resources: [nodes], verbs: [list]}
- {apiGroups: [""], resources: [persistentvolumes], verbs: [get]}
{{- end }}

{{/* OpenShift assigns each namespace its user IDs, and rejects the default one. */}}
{{- define "operator.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict }}
{{- if and (.Capabilities.APIVersions.Has "security.openshift.io/v1") (eq (int $context.runAsUser) 65532) }}
{{- $context = omit $context "runAsUser" "runAsGroup" "fsGroup" }}
{{- end }}
{{- toYaml $context }}
{{- end }}
