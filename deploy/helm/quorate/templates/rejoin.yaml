{{- /*
Tells the members which pods this revision has. A scale-down that fails may have removed members but not their volumes.
When a rollback or an upgrade wants those pods again, they rejoin instead of exiting forever.

It is a hook because it must change before scale-down.yaml removes a member, whose container the kubelet restarts.
The first scale-down or rollback creates it, and Helm never deletes it.
*/}}
{{- $name := include "quorate.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- $shrinks := gt $running (include "quorate.members" . | int) }}
{{- $exists := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-rejoin" $name) }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-rejoin
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if or $shrinks $exists }},pre-install,pre-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation
data:
  members: {{ include "quorate.podNames" . }}
