{{- $name := include "operator.name" . -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ $name }}
  labels: {{- include "operator.labels" . | nindent 4 }}
{{- include "operator.role" (list . (printf "%s-lease" $name) .Release.Namespace (include "operator.leaseRules" .)) }}
{{- $rules := include "operator.rules" . }}
{{- if ternary .Values.readNodes (empty .Values.namespaces) (kindIs "bool" .Values.readNodes) }}
{{- $nodeRules := include "operator.nodeRules" . }}
{{- if .Values.allNamespaces }}
{{- $rules = printf "%s\n%s" $rules $nodeRules }}
{{- else }}
{{- include "operator.role" (list . (printf "%s-%s-nodes" .Release.Namespace $name) "" $nodeRules) }}
{{- end }}
{{- end }}
{{- range include "operator.namespaces" . | splitList "," }}
{{- include "operator.role" (list $ $name . $rules) }}
{{- end }}
