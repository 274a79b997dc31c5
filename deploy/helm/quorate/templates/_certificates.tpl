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
The Secrets that stay in the release although the values do not ask the chart to generate them. Helm would delete them, but a CA cannot
be made again, and a rollback may need it. A Secret that the operator has created again lacks the chart's annotations, so only the
record shows that it is in the release. An operator has taken a Secret over if it has the resource policy `keep` without the chart's
own annotation.
*/}}
{{- define "quorate.keptCertificates" -}}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- $kept := list }}
{{- range $suffix, $setting := dict "tls" "tls" "peer-tls" "peerTls" }}
  {{- $name := printf "%s-%s" (include "quorate.name" $) $suffix }}
  {{- $values := get $.Values $setting }}
  {{- $isPeer := eq $setting "peerTls" }}
  {{- $isGenerated := and (or $isPeer $values.enabled) (not $values.secretName) }}
  {{- $before := $applied.settings }}
  {{- $wasGenerated := and $before (or $isPeer (get $before "tls.enabled")) (not (get $before (print $setting ".secretName"))) }}

  {{- $secret := lookup "v1" "Secret" $.Release.Namespace $name }}
  {{- $annotations := dig "metadata" "annotations" dict $secret }}
  {{- $isMarked := and (eq $.Release.Name (get $annotations "meta.helm.sh/release-name")) (eq "quorate" (dig "metadata" "labels" "app.kubernetes.io/name" "" $secret)) }}
  {{- $isOurs := or $isMarked $wasGenerated (has $name ($applied.keptCertificates | default list)) }}
  {{- $isTakenOver := and (eq "keep" (get $annotations "helm.sh/resource-policy")) (not (hasKey $annotations "quorate/generated")) }}
  {{- if and $isOurs $secret.data (not $isGenerated) (not $isTakenOver) }}{{ $kept = append $kept $name }}{{ end }}
{{- end }}
{{- toJson $kept }}
{{- end }}

{{/* The bytes of a certificate in a Secret. They hold its names as plain text. */}}
{{- define "quorate.certificateText" -}}
{{ regexReplaceAll "-----.*-----|\\s" (b64dec .) "" | b64dec }}
{{- end }}
