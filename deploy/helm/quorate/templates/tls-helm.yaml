{{- if eq .Values.tls.source "helm" }}
{{- $days := 3650 }}
{{- $caName := printf "%s-ca" (include "quorate.name" .) }}
{{- $stored := (lookup "v1" "Secret" .Release.Namespace $caName).data }}
{{- $ca := "" }}
{{- if $stored }}
{{- $ca = buildCustomCert (get $stored "tls.crt") (get $stored "tls.key") }}
{{- else }}
{{- $ca = genCA $caName $days }}
{{- end }}
{{- $caCert := b64enc $ca.Cert }}
{{- $secrets := dict $caName (dict "tls.crt" $caCert "tls.key" (b64enc $ca.Key)) }}

{{- $member := dict "secret" (include "quorate.memberSecret" .) "cn" .Values.tls.memberCommonName "domain" .Values.keyspaceDomain "ips" (list "127.0.0.1") "names" (include "quorate.dnsNames" . | splitList "," | concat) }}
{{- $client := dict "secret" (include "quorate.clientSecret" .) "cn" "root" "ips" list "names" list }}
{{- range list $member $client }}
{{- /* Keep a certificate from this CA. Issue one if its Secret is missing or lacks the keyspace domain. */}}
{{- $secret := lookup "v1" "Secret" $.Release.Namespace .secret }}
{{- $data := $secret.data | default dict }}
{{- $lacksDomain := and .domain (ne .domain (dig "metadata" "annotations" "quorate/keyspace-domain" "" $secret)) }}
{{- if or (ne (get $data "ca.crt") $caCert) $lacksDomain }}
{{- $issued := genSignedCert .cn .ips .names $days $ca }}
{{- $data = dict "ca.crt" $caCert "tls.crt" (b64enc $issued.Cert) "tls.key" (b64enc $issued.Key) }}
{{- end }}
{{- $_ := set $secrets .secret $data }}
{{- end }}

{{- range $name, $data := $secrets }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ quote $name }}
  labels: {{- include "quorate.labels" $ | nindent 4 }}
  {{- if and $member.domain (eq $name $member.secret) }}
  annotations:
    quorate/keyspace-domain: {{ quote $member.domain }}
  {{- end }}
type: kubernetes.io/tls
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
