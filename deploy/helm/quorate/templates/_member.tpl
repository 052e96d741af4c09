{{/* The template of the members' pods. */}}
{{- define "quorate.memberPod" -}}
{{- /* With --reuse-values, a release from an older chart lacks these values. */ -}}
{{- $backup := .Values.backup | default dict -}}
{{- $graceSeconds := .Values.terminationGracePeriodSeconds | default 86400 | int -}}
metadata:
  labels: {{- include "quorate.memberSelector" . | nindent 4 }}
    {{- with .Values.podLabels }}
    {{- toYaml . | nindent 4 }}
    {{- end }}
  {{- with .Values.podAnnotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
spec:
  {{- include "quorate.pod" . | nindent 2 }}
  {{- with .Values.serviceAccountName }}
  serviceAccountName: {{ quote . }}
  {{- end }}
  terminationGracePeriodSeconds: {{ $graceSeconds }}
  {{- /* On a node without a zone label, the scheduler ignores the soft constraint on hosts too. */}}
  affinity:
    podAntiAffinity:
      preferredDuringSchedulingIgnoredDuringExecution:
        - weight: 100
          podAffinityTerm:
            topologyKey: kubernetes.io/hostname
            labelSelector:
              matchLabels: {{- include "quorate.memberSelector" . | nindent 16 }}
  topologySpreadConstraints:
    {{- range $key, $policy := dict "topology.kubernetes.io/zone" .Values.spread.zones "kubernetes.io/hostname" .Values.spread.nodes }}
    - topologyKey: {{ $key }}
      maxSkew: 1
      whenUnsatisfiable: {{ $policy }}
      labelSelector:
        matchLabels: {{- include "quorate.memberSelector" $ | nindent 10 }}
    {{- end }}
  containers:
    - name: quorate
      {{- include "quorate.container" . | nindent 6 }}
      args:
        - server
        - --name=$(POD_NAME)
        - --data-dir=/var/lib/quorate/data
        # Every pod by name, because the Service omits unscheduled pods. A pod that may hold data must respond
        # before the others form a new cluster.
        - --join={{ include "quorate.podUrls" (list . 2380) }}
        - --cluster-size={{ .Values.replicas }}
        - --listen-client-urls=https://0.0.0.0:2379
        - --advertise-client-urls=https://$(POD_NAME).{{ include "quorate.podDomain" . }}:2379
        - --cors=self
        - --host-whitelist=self
        - --cert-file=/tls/tls.crt
        - --key-file=/tls/tls.key
        - --trusted-ca-file=/tls/ca.crt
        - --client-cert-auth
        - --listen-peer-urls=https://0.0.0.0:2380
        - --initial-advertise-peer-urls=https://$(POD_NAME).{{ include "quorate.podDomain" . }}:2380
        - --peer-cert-file=/tls/tls.crt
        - --peer-key-file=/tls/tls.key
        - --peer-trusted-ca-file=/tls/ca.crt
        - {{ printf "--peer-cert-allowed-cn=%s" .Values.tls.memberCommonName | quote }}
        # Reverse DNS of pod addresses is unreliable, so the common name identifies members.
        - --peer-skip-client-san-verification
        - --listen-metrics-urls=http://0.0.0.0:2381
        - --auto-compaction-retention={{ .Values.autoCompactionRetention }}
        - --drain-delay=5s
        {{- if .Values.keyspaceDomain }}
        - --keyspace-domain={{ include "quorate.keyspaceDomain" . }}
        {{- end }}
        {{- with $backup.url }}
        - {{ printf "--backup-url=%s" . | quote }}
        {{- with $backup.retention }}
        - --backup-retention={{ . }}
        {{- end }}
        {{- end }}
        {{- include "quorate.keyArgs" . | nindent 8 }}
        {{- range .Values.extraArgs }}
        - {{ quote . }}
        {{- end }}
      {{- with $backup.credentialsSecret }}
      envFrom:
        - secretRef:
            name: {{ quote . }}
      {{- end }}
      env:
        - name: POD_NAME
          valueFrom:
            fieldRef:
              fieldPath: metadata.name
        # Empty, and so ignored, unless Kubernetes copies the node's zone to the pod.
        - name: QUORATE_ZONE
          valueFrom:
            fieldRef:
              fieldPath: metadata.labels['topology.kubernetes.io/zone']
        # See rejoin.yaml. The kubelet reads it each time the container starts.
        - name: QUORATE_REJOIN_ON
          valueFrom:
            configMapKeyRef: {name: {{ include "quorate.name" . }}-rejoin, key: members, optional: true}
        # For the preStop hook and `kubectl exec POD -- quorate ...`.
        - {name: ETCDCTL_ENDPOINTS, value: "https://localhost:2379"}
        {{- include "quorate.clientEnv" "/client-tls" | nindent 8 }}
      ports:
        - {name: client, containerPort: 2379}
        - {name: peer, containerPort: 2380}
        - {name: metrics, containerPort: 2381}
      # A deleted pod keeps running and voting until every keyspace can spare it. If all pods are being deleted, the
      # name has no address, and none waits for the others.
      lifecycle:
        preStop:
          exec:
            command:
              - quorate
              - check
              - restart
              - --wait={{ sub $graceSeconds 30 }}s
              - --while-resolves={{ include "quorate.name" . }}-ready.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}.
              - --command-timeout=15s
      # /livez passes during startup and without a quorum, when a restart would not help.
      livenessProbe:
        httpGet: {path: /livez, port: metrics}
        timeoutSeconds: 5
        failureThreshold: 6
        terminationGracePeriodSeconds: 30
      {{- /* Excluding non_learner would put learners that reject most requests behind the Service. */}}
      readinessProbe:
        httpGet: {path: "/readyz?scope=member", port: metrics}
        periodSeconds: 2
        timeoutSeconds: 5
      resources: {{- toYaml .Values.resources | nindent 8 }}
      volumeMounts:
        - {name: data, mountPath: /var/lib/quorate}
        - {name: tls, mountPath: /tls, readOnly: true}
        - {name: client-tls, mountPath: /client-tls, readOnly: true}
        - {name: tmp, mountPath: /tmp}
        {{- include "quorate.keyMounts" . | nindent 8 }}
  volumes:
    - name: tls
      secret:
        secretName: {{ include "quorate.memberSecret" . | quote }}
        defaultMode: 0440
    # The member certificate names no user, so it is rejected once authentication is on.
    - name: client-tls
      secret:
        secretName: {{ include "quorate.clientSecret" . | quote }}
        defaultMode: 0440
        # The server itself does not need it.
        optional: true
    {{- include "quorate.tmpVolume" . | nindent 4 }}
    {{- include "quorate.keyVolumes" . | nindent 4 }}
{{- end }}

{{/* The spec of a member's volume claim. */}}
{{- define "quorate.claim" -}}
accessModes: [ReadWriteOnce]
{{- with .Values.persistence.storageClass }}
storageClassName: {{ quote . }}
{{- end }}
resources:
  requests:
    storage: {{ .Values.persistence.size }}
{{- end }}
