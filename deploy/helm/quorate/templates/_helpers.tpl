{{/* Short enough for the suffixes that this chart and the StatefulSet controller append. */}}
{{- define "quorate.name" -}}
{{- $name := ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name) -}}
{{- if not (regexMatch "^[a-z][a-z0-9-]{0,51}$" $name) -}}
{{- fail (printf "cannot name resources %q: choose a release name that starts with a letter, has no dots and is at most 44 characters long" $name) -}}
{{- end -}}
{{- $name -}}
{{- end }}

{{- define "quorate.releaseSelector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end }}

{{- define "quorate.memberSelector" -}}
{{ include "quorate.releaseSelector" . }}
app.kubernetes.io/component: member
{{- end }}

{{- define "quorate.labels" -}}
{{ include "quorate.releaseSelector" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" }}
{{- end }}

{{/* Each pod has a stable name in this domain. */}}
{{- define "quorate.podDomain" -}}
{{ include "quorate.name" . }}-peers.{{ .Release.Namespace }}.svc.{{ .Values.clusterDomain }}
{{- end }}

{{/* The number of pods. With --reuse-values, a release from an older chart has no extraMembers. */}}
{{- define "quorate.members" -}}
{{- $members := add .Values.replicas (.Values.extraMembers | default 0) -}}
{{- if gt $members 32 -}}
{{- fail (printf "replicas and extraMembers add up to %d, but a cluster has at most 32 members" $members) -}}
{{- end -}}
{{- $members -}}
{{- end }}

{{- define "quorate.podNames" -}}
{{- range $ordinal := until (include "quorate.members" . | int) }}{{ if $ordinal }},{{ end }}{{ include "quorate.name" $ }}-{{ $ordinal }}{{ end -}}
{{- end }}

{{/* The URLs of all pods. Takes (list $ PORT). */}}
{{- define "quorate.podUrls" -}}
{{- $root := first . }}{{ $port := last . -}}
{{- range $ordinal, $pod := include "quorate.podNames" $root | splitList "," -}}
{{ if $ordinal }},{{ end }}https://{{ $pod }}.{{ include "quorate.podDomain" $root }}:{{ $port }}
{{- end -}}
{{- end }}

{{/* The names in the member certificate. The wildcard keeps it valid when the cluster grows. */}}
{{- define "quorate.dnsNames" -}}
{{- $name := include "quorate.name" . }}{{ $service := printf "%s.%s" $name .Release.Namespace -}}
*.{{ include "quorate.podDomain" . }},{{ $name }},{{ $service }},{{ $service }}.svc,{{ $service }}.svc.{{ .Values.clusterDomain }},localhost
{{- with .Values.keyspaceDomain }},*.{{ . }}{{ end }}
{{- end }}

{{/* Every name under this domain selects a keyspace, so it must not contain the names of the pods or the Service. */}}
{{- define "quorate.keyspaceDomain" -}}
{{- $domain := .Values.keyspaceDomain -}}
{{- range include "quorate.dnsNames" . | splitList "," | initial -}}
{{- if hasSuffix (printf ".%s" $domain) . -}}
{{- fail (printf "keyspaceDomain %q contains the cluster's own name %q: choose a separate domain" $domain .) -}}
{{- end -}}
{{- end -}}
{{- $domain -}}
{{- end }}

{{- define "quorate.memberSecret" -}}
{{ .Values.tls.memberSecret | default (printf "%s-member" (include "quorate.name" .)) }}
{{- end }}

{{- define "quorate.clientSecret" -}}
{{ .Values.tls.clientSecret | default (printf "%s-client" (include "quorate.name" .)) }}
{{- end }}

{{/* Settings of every pod. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# Service links would define QUORATE_* variables, which Quorate reads as flags.
enableServiceLinks: false
securityContext: {{- include "quorate.podSecurityContext" . | nindent 2 }}
{{- range $key := list "imagePullSecrets" "nodeSelector" "tolerations" "priorityClassName" }}
{{- with get $.Values $key }}
{{ $key }}: {{ toJson . }}
{{- end }}
{{- end }}
{{- end }}

{{/* Settings of every container. */}}
{{- define "quorate.container" -}}
{{- $repository := required "image.repository is required: build the image with deploy/docker and push it to your registry" .Values.image.repository -}}
image: {{ printf "%s:%s" $repository (.Values.image.tag | default .Chart.AppVersion) | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* The root file system is read-only, and commands such as `backup verify` replay a whole keyspace in /tmp. */}}
{{- define "quorate.tmpVolume" -}}
- {{ merge (dict "name" "tmp") (.Values.tmpVolume | default (dict "emptyDir" dict)) | toJson }}
{{- end }}

{{/* Variables that make the CLI use a certificate. Takes its directory. */}}
{{- define "quorate.clientEnv" -}}
- {name: ETCDCTL_CACERT, value: {{ . }}/ca.crt}
- {name: ETCDCTL_CERT, value: {{ . }}/tls.crt}
- {name: ETCDCTL_KEY, value: {{ . }}/tls.key}
{{- end }}

{{/*
The spec of a pod that runs one CLI command as the root user. Takes a dict with `root`, which is $, and the list `args`.
Optional: `envSecrets`, a list of names, and `mounts` and `volumes`, which are list items as YAML.
*/}}
{{- define "quorate.clientPod" -}}
{{ include "quorate.pod" .root }}
restartPolicy: Never
containers:
  - name: quorate
    {{- include "quorate.container" .root | nindent 4 }}
    args: {{ toJson .args }}
    {{- with .envSecrets }}
    envFrom:
      {{- range . }}
      - secretRef: {name: {{ quote . }}}
      {{- end }}
    {{- end }}
    env:
      # A new pod's network and DNS can take a moment to work.
      - {name: ETCDCTL_DIAL_TIMEOUT, value: 20s}
      - {name: ETCDCTL_COMMAND_TIMEOUT, value: 60s}
      {{- include "quorate.clientEnv" "/tls" | nindent 6 }}
    resources:
      requests: {cpu: 50m, memory: 32Mi}
      limits: {memory: 128Mi}
    volumeMounts:
      - {name: tls, mountPath: /tls, readOnly: true}
      {{- .mounts | default "" | nindent 6 }}
volumes:
  - name: tls
    secret:
      secretName: {{ include "quorate.clientSecret" .root | quote }}
      defaultMode: 0440
  {{- .volumes | default "" | nindent 2 }}
{{- end }}

{{/* OpenShift assigns each namespace its user IDs, and rejects the default one. */}}
{{- define "quorate.podSecurityContext" -}}
{{- $context := .Values.podSecurityContext | default dict }}
{{- if and (.Capabilities.APIVersions.Has "security.openshift.io/v1") (eq (int $context.runAsUser) 65532) }}
{{- $context = omit $context "runAsUser" "runAsGroup" "fsGroup" }}
{{- end }}
{{- toYaml $context }}
{{- end }}
