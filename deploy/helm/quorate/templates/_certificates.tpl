{{/*
The Secret that the release has, or one with a new CA and its certificate. Takes root, name, hosts and renewal. The CA's key is not
kept, so a renewal makes a new CA, and the new certificate waits in next.crt until the clients trust that CA.
*/}}
{{- define "quorate.certificate" -}}
{{- $present := lookup "v1" "Secret" .root.Release.Namespace .name }}
{{- $data := $present.data | default dict }}
{{- $isOnlyRendered := and (not $present) (include "quorate.isOnlyRendered" .root) }}
{{- $renewal := .renewal | default "" }}
{{- $isPrepared := hasKey $data "next.crt" }}
{{- if or (not $data) (and (eq $renewal "prepare") (not $isPrepared)) }}
  {{- /* OpenSSL treats a certificate that has the same subject as its CA as self-signed. */}}
  {{- $authority := genCA (printf "%s CA" .name) 3650 }}
  {{- $certificate := genSignedCert .name nil .hosts 3650 $authority }}
  {{- $file := empty $data | ternary "tls" "next" }}
  {{- $_ := set $data "ca.crt" (print $authority.Cert (get $data "ca.crt" | b64dec) | b64enc) }}
  {{- $_ = set $data (print $file ".crt") (b64enc $certificate.Cert) }}
  {{- $_ = set $data (print $file ".key") (b64enc $certificate.Key) }}
{{- else if and (eq $renewal "switch") $isPrepared }}
  {{- $data = dict "ca.crt" (get $data "ca.crt") "tls.crt" (get $data "next.crt") "tls.key" (get $data "next.key") }}
{{- else if and (eq $renewal "switch") (not (include "quorate.certificateText" (get $data "tls.crt") | contains (printf "%s CA" .name))) }}
  {{- fail "tls.renewal=switch found no new certificate. Upgrade with tls.renewal=prepare first" }}
{{- end -}}
apiVersion: v1
kind: Secret
{{- if $isOnlyRendered }}
{{- /* Kubernetes also refuses to change a type, which protects a Secret that Helm or an earlier chart has made. */}}
# Each rendering generates another CA, which would lock out clients and members. So Kubernetes must accept only the first one.
immutable: true
type: Opaque
{{- else }}
type: {{ $present.type | default "kubernetes.io/tls" }}
{{- end }}
metadata:
  name: {{ .name }}
  labels: {{- include "quorate.labels" .root | nindent 4 }}
  annotations:
    # The volumes outlive the release, and the clients of their data trust this CA.
    helm.sh/resource-policy: keep
    quorate/generated: "true"
    {{- if $isOnlyRendered }}
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    {{- end }}
data: {{- toYaml $data | nindent 2 }}
{{- end }}

{{/*
Keeps a Secret of the chart in the release although the values do not use it. A CA cannot be made again, and a rollback may need it.
An operator has taken the Secret over if it has the resource policy `keep` without the chart's own annotation. Takes root and name.
*/}}
{{- define "quorate.unusedCertificate" -}}
{{- $secret := lookup "v1" "Secret" .root.Release.Namespace .name }}
{{- $annotations := dig "metadata" "annotations" dict $secret }}
{{- $isOurs := and (eq .root.Release.Name (get $annotations "meta.helm.sh/release-name")) (eq "quorate" (dig "metadata" "labels" "app.kubernetes.io/name" "" $secret)) }}
{{- $isTakenOver := and (eq "keep" (get $annotations "helm.sh/resource-policy")) (not (hasKey $annotations "quorate/generated")) }}
{{- if and $isOurs $secret.data (not $isTakenOver) }}
---
{{ include "quorate.certificate" . }}
{{- end }}
{{- end }}

{{/* The bytes of a certificate in a Secret. They hold its names as plain text. */}}
{{- define "quorate.certificateText" -}}
{{ regexReplaceAll "-----.*-----|\\s" (b64dec .) "" | b64dec }}
{{- end }}
