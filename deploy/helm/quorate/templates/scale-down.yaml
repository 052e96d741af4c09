{{- /*
Drains and removes members before their pods stop, and deletes their volumes afterwards.

An upgrade runs these hooks only if it shrinks the StatefulSet, so that other upgrades work without a quorum.
A rollback replays hooks that were rendered earlier, so it always runs them.
*/}}
{{- $name := include "quorate.name" . }}
{{- $members := include "quorate.members" . | int }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "replicas" 0 | int }}
{{- $shrinks := gt $running $members }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-scale-down
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-rollback{{ if $shrinks }},pre-upgrade{{ end }}
    # After rejoin.yaml, so that a removed member stays out.
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  backoffLimit: 2
  # Below Helm's default timeout, so that the Job does not outlive a failed upgrade.
  activeDeadlineSeconds: 240
  template:
    metadata:
      labels: {{- include "quorate.releaseSelector" . | nindent 8 }}
    spec:
      {{- $keep := printf "--keep=%s" (include "quorate.podNames" .) }}
      {{- $endpoints := printf "--endpoints=%s" (include "quorate.podUrls" (list . 2379)) }}
      {{- include "quorate.clientPod" (dict "root" . "args" (list "member" "scale-down" (toString $members) $keep $endpoints)) | nindent 6 }}

{{- /*
A removed member's data is of no further use. Helm deletes any resource that has a hook's name before it creates
the hook, so each placeholder below deletes a removed member's claim, and is then deleted too.
persistentVolumeClaimRetentionPolicy would do the same, but would also erase the database on `kubectl scale --replicas=0`.
A rollback cannot know how many pods it removes, so the range extends to the largest cluster of this kind.
*/}}
{{- $largest := max $running (ternary 7 32 (empty .Values.extraMembers)) | int }}
{{- range $ordinal := untilStep $members $largest 1 }}
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-{{ $ordinal }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  annotations:
    helm.sh/hook: post-rollback{{ if $shrinks }},post-upgrade{{ end }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  # No such class exists, so no volume is provisioned or bound.
  storageClassName: quorate-placeholder
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: {{ $.Values.persistence.size }}
{{- end }}
