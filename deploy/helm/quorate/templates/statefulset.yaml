{{- /* With --reuse-values, a release from an older chart has neither section. */}}
{{- $backup := .Values.backup | default dict }}
{{- $encryption := .Values.encryption | default dict }}
{{- $keySecrets := dict }}
{{- with $encryption.keySecret }}{{ $_ := set $keySecrets "encryption" . }}{{ end }}
{{- with $encryption.oldKeySecret }}{{ $_ := set $keySecrets "encryption-old" . }}{{ end -}}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  replicas: {{ include "quorate.members" . }}
  serviceName: {{ include "quorate.name" . }}-peers
  # No pod is ready before a quorum runs, so they cannot start one by one.
  podManagementPolicy: Parallel
  selector:
    matchLabels: {{- include "quorate.memberSelector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "quorate.memberSelector" . | nindent 8 }}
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
      topologySpreadConstraints:
        {{- range $key, $policy := dict "topology.kubernetes.io/zone" .Values.spread.zones "kubernetes.io/hostname" .Values.spread.nodes }}
        - topologyKey: {{ $key }}
          maxSkew: 1
          whenUnsatisfiable: {{ $policy }}
          labelSelector:
            matchLabels: {{- include "quorate.memberSelector" $ | nindent 14 }}
        {{- end }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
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
            {{- range $name, $_ := $keySecrets }}
            - --{{ $name }}-key-file=/{{ $name }}/key
            {{- end }}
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
            # For `kubectl exec POD -- quorate ...`.
            - {name: ETCDCTL_ENDPOINTS, value: "https://localhost:2379"}
            {{- include "quorate.clientEnv" . | nindent 12 }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # /livez passes during startup and without a quorum, when a restart would not help.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            timeoutSeconds: 5
            failureThreshold: 6
          {{- /* Excluding non_learner would put standbys, which reject most requests, behind the Service. */}}
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 2
            timeoutSeconds: 5
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: data, mountPath: /var/lib/quorate}
            - {name: tls, mountPath: /tls, readOnly: true}
            {{- range $name, $_ := $keySecrets }}
            - {name: {{ $name }}, mountPath: /{{ $name }}, readOnly: true}
            {{- end }}
      volumes:
        - name: tls
          secret:
            secretName: {{ include "quorate.memberSecret" . | quote }}
            defaultMode: 0440
        {{- range $name, $secret := $keySecrets }}
        - name: {{ $name }}
          secret:
            secretName: {{ quote $secret }}
            defaultMode: 0440
        {{- end }}
  volumeClaimTemplates:
    - apiVersion: v1
      kind: PersistentVolumeClaim
      metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.persistence.size }}
