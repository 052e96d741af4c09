{{- /*
Refuses an upgrade or rollback, before it changes anything, if restarting the members would cost a keyspace its quorum
or leave a member without the key to its data.

An upgrade runs this hook only if it changes the pods and one of them is ready, so that it can repair a cluster that is
down. A rollback replays hooks that were rendered earlier, so it always runs it.
*/}}
{{- $name := include "quorate.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $changesPods := ne (dig "metadata" "annotations" "quorate/pod-checksum" "" $running) (include "quorate.memberPod" . | sha256sum) }}
{{- $hasReadyPod := dig "status" "readyReplicas" 0 $running | int }}

{{- $args := list "check" "restart" "--wait=30s" (printf "--endpoints=https://%s:2379" $name) }}
{{- /* The StatefulSet controller replaces the pods from the highest ordinal down. */}}
{{- range until (max (include "quorate.members" .) (dig "spec" "replicas" 0 $running) | int) | reverse }}
{{- $args = append $args (printf "%s-%d" $name .) }}
{{- end }}
{{- /* The chart knows only the keys in its own values. */}}
{{- if not (contains "-encryption-" (toJson .Values.extraArgs)) }}
{{- $args = concat $args (list "--compare-keys") (include "quorate.keyArgs" . | fromYamlArray) }}
{{- end }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-check
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if and $changesPods $hasReadyPod }},pre-upgrade{{ end }}
    # Before the scale-down, which removes members.
    helm.sh/hook-weight: "-1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-failed
spec:
  backoffLimit: 0
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels: {{- include "quorate.releaseSelector" . | nindent 8 }}
    spec:
      {{- $keys := dict "mounts" (include "quorate.keyMounts" .) "volumes" (include "quorate.keyVolumes" .) }}
      {{- include "quorate.clientPod" (merge (dict "root" . "args" $args) $keys) | nindent 6 }}
