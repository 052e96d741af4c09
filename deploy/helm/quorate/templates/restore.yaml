{{- /*
Restores the backup archive into the first member's volume before the StatefulSet exists. The other members then join it.

This is a hook and not an init container, because a pod that later loses its volume must rejoin the cluster instead of
restoring a second one. Helm retries a failed install as an upgrade, so the hooks run for either.
*/}}
{{- $restore := .Values.restore | default dict }}
{{- $name := include "quorate.name" . }}
{{- $running := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- if not $restore.url }}
{{- if or $restore.toTime $restore.toRevision $restore.timeline $restore.skipKeyspaces }}
{{- fail "restore.url is required when another value under restore is set" }}
{{- end }}
{{- else if $running }}
{{- if ne (dig "metadata" "annotations" "quorate/restored-from" "" $running) (toJson $restore) }}
{{- fail "restore applies only to a new release: uninstall this one and delete its volume claims first, or empty restore" }}
{{- end }}
{{- else }}
{{- if and $restore.toTime $restore.toRevision }}
{{- fail "set only one of restore.toTime and restore.toRevision" }}
{{- end }}
{{- range until 32 | rest }}
{{- $claim := printf "data-%s-%d" $name . }}
{{- if lookup "v1" "PersistentVolumeClaim" $.Release.Namespace $claim }}
{{- fail (printf "cannot restore while the claim %s exists, because its member would revive the old cluster: delete the old claims, or use another release name" $claim) }}
{{- end }}
{{- end }}

{{- /* A claim that exists is used as it is. The restore fails unless it is empty. */}}
{{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: data-{{ $name }}-0
  # The labels that the StatefulSet controller gives the other claims.
  labels: {{- include "quorate.memberSelector" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-3"
    # Any value turns off the default policy, which deletes an existing claim.
    helm.sh/hook-delete-policy: never
    # Argo CD would delete and recreate the claim at every sync.
    argocd.argoproj.io/hook: Skip
spec: {{- include "quorate.claim" . | nindent 2 }}
{{- end }}
---
{{- $peerUrl := include "quorate.podUrls" (list . 2380) | splitList "," | first }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-restore
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    helm.sh/hook-weight: "-2"
    # Even a finished pod keeps its claim from being deleted, so Helm prints the log and removes the Job.
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    helm.sh/hook-output-log-policy: hook-succeeded,hook-failed
    argocd.argoproj.io/hook: Skip
spec:
  backoffLimit: 0
  template:
    # The members' labels, annotations and account may give access to the store.
    metadata:
      labels: {{- include "quorate.releaseSelector" . | nindent 8 }}
        {{- with .Values.podLabels }}
        {{- toYaml . | nindent 8 }}
        {{- end }}
      {{- with .Values.podAnnotations }}
      annotations: {{- toYaml . | nindent 8 }}
      {{- end }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- with .Values.serviceAccountName }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          args:
            - backup
            - restore
            - {{ quote $restore.url }}
            - --name={{ $name }}-0
            - --data-dir=/var/lib/quorate/data
            - --initial-cluster={{ $name }}-0={{ $peerUrl }}
            - --initial-advertise-peer-urls={{ $peerUrl }}
            {{- with $restore.toTime }}
            - {{ printf "--to-time=%s" . | quote }}
            {{- end }}
            {{- with $restore.toRevision }}
            - --to-revision={{ int64 . }}
            {{- end }}
            {{- with $restore.timeline }}
            - {{ printf "--timeline=%s" . | quote }}
            {{- end }}
            {{- range $restore.skipKeyspaces }}
            - {{ printf "--skip-keyspace=%s" . | quote }}
            {{- end }}
            {{- include "quorate.keyArgs" . | nindent 12 }}
            {{- /* The server's flags that the data directory must match, as --flag=value. */}}
            {{- range .Values.extraArgs }}
            {{- if regexMatch "^--(storage-engine|wal-dir|initial-cluster-token|encryption-[a-z-]+)=" . }}
            - {{ quote . }}
            {{- end }}
            {{- end }}
          {{- with (.Values.backup | default dict).credentialsSecret }}
          envFrom:
            - secretRef:
                name: {{ quote . }}
          {{- end }}
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: tmp, mountPath: /tmp}
            {{- include "quorate.keyMounts" . | nindent 12 }}
      volumes:
        - name: data
          persistentVolumeClaim:
            claimName: data-{{ $name }}-0
        {{- include "quorate.tmpVolume" . | nindent 8 }}
        {{- include "quorate.keyVolumes" . | nindent 8 }}
{{- end }}
