{{- $repository := required "image.repository is required: build the image with deploy/docker and push it to your registry" .Values.image.repository -}}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "operator.name" . }}
  labels: {{- include "operator.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.replicas }}
  selector:
    matchLabels: {{- include "operator.selector" . | nindent 6 }}
  template:
    metadata:
      labels: {{- include "operator.selector" . | nindent 8 }}
    spec:
      serviceAccountName: {{ include "operator.name" . }}
      securityContext: {{- include "operator.podSecurityContext" . | nindent 8 }}
      {{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
      {{- with get $.Values $key }}
      {{ $key }}: {{ toJson . }}
      {{- end }}
      {{- end }}
      containers:
        # It needs no probe: it serves nothing, and exits if it cannot renew its lease.
        - name: operator
          image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
          imagePullPolicy: {{ .Values.image.pullPolicy }}
          command: [quorate-operator]
          args:
            - --identity=$(POD_NAME)
            - --lease={{ include "operator.name" . }}
            {{- with include "operator.namespaces" . }}
            - --namespaces={{ . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          terminationMessagePolicy: FallbackToLogsOnError
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          resources: {{- toYaml .Values.resources | nindent 12 }}
          volumeMounts:
            - {name: tmp, mountPath: /tmp}
      volumes:
        # In memory, because it holds private keys while the operator issues a certificate.
        - name: tmp
          emptyDir: {medium: Memory, sizeLimit: 16Mi}
