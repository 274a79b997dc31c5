{{- include "quorate.restoreIntegers" . }}
{{- if lt (int .Values.replicas) 1 }}
{{- fail "replicas must be 1 or more" }}
{{- end }}
{{- if not (regexMatch "^[0-9]+$" (toString ((.Values.readReplicas).count | default 0))) }}
{{- fail "readReplicas.count must be a number, 0 or more" }}
{{- end }}
{{- if le (int64 .Values.quotaBytes) 0 }}
{{- fail "quotaBytes must be a plain number of bytes" }}
{{- end }}
{{- $passwords := include "quorate.passwords" . }}
{{- if and .Values.auth.users (not $passwords) }}
{{- fail "auth.users has no effect without auth.enabled=true" }}
{{- end }}
{{- /* A member refuses such a file, so the upgrade must fail before it restarts a pod. */}}
{{- range $user, $rights := .Values.auth.users | default dict }}
  {{- range $prefixes := $rights | default dict }}
    {{- range $prefixes | default list }}
      {{- if hasSuffix "*" (toString .) }}
      {{- fail (printf "auth.users.%s takes prefixes, not patterns: write %q instead of %q" $user (trimSuffix "*" .) .) }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- if and .Values.tls.requireClientCertificates (not (and .Values.tls.enabled .Values.tls.secretName)) }}
{{- fail "tls.requireClientCertificates requires tls.enabled and tls.secretName, because the client certificates must come from your own certificate authority" }}
{{- end }}
{{- $name := include "quorate.name" . }}
{{- /* While it waits for a snapshot file, the first pod needs a peer that does not answer, or it would bootstrap an empty cluster. */}}
{{- $listed := max (int .Values.replicas) (include "quorate.isRestoring" . | empty | ternary 1 2) }}
{{- $domain := include "quorate.domain" . }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    quorate/applied: {{ include "quorate.record" . | quote }}
data:
  # The next upgrade reads these numbers, because the StatefulSets may be stopped or deleted by then.
  voters: {{ int .Values.replicas | quote }}
  read-replicas: {{ include "quorate.replicaCount" . | quote }}
  # Only a member without data reads the list. It is kept here, so that scaling does not restart any pod.
  initial-cluster: "
    {{- range $number := until (int $listed) }}
    {{- if $number }},{{ end }}{{ $name }}-{{ $number }}=https://{{ $name }}-{{ $number }}.{{ $domain }}:2380
    {{- end }}"
  # Voters without data do not bootstrap a cluster while a read replica may have the data.
  initial-replicas: "
    {{- $replicaName := include "quorate.replicaName" . }}
    {{- range $number := until (int (include "quorate.replicaCount" .)) }}
    {{- if $number }},{{ end }}{{ $replicaName }}-{{ $number }}=https://{{ $replicaName }}-{{ $number }}.{{ $domain }}:2380
    {{- end }}"
  {{- if $passwords }}
  {{- $users := dict }}
  {{- range $user, $rights := merge (dict "root" dict) (.Values.auth.users | default dict) }}
  {{- $_ := set $users $user (merge (dict "password-file" (printf "/etc/quorate/passwords/%s" $user)) ($rights | default dict)) }}
  {{- end }}
  users.json: {{ toJson $users | quote }}
  {{- end }}
---
# The volumes keep every data directory, also after `helm uninstall`, so this record has to stay, too.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-data-directories
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/resource-policy: keep
data:
  folders: {{ include "quorate.nextFolders" . | quote }}
  auth: {{ empty $passwords | not | quote }}
  # auth.enabled=false leaves the passwords in the data, so the name of their Secret stays.
  {{- $recorded := $passwords | default (get ((include "quorate.folderRecord" . | fromJson).data | default dict) "passwords") }}
  {{- if and (not $recorded) .Release.IsUpgrade }}{{ $recorded = (include "quorate.authBefore" . | fromJson).secretName }}{{ end }}
  passwords: {{ $recorded | quote }}
{{- include "quorate.passwordSecret" . }}
{{- $members := list (printf "*.%s" $domain) (printf "*.%s.%v" $domain .Values.clusterDomain) }}
{{- if not .Values.peerTls.secretName }}
---
{{ include "quorate.certificate" (dict "root" . "name" (printf "%s-peer-tls" $name) "hosts" $members) }}
{{- end }}
{{- if and .Values.tls.enabled (not .Values.tls.secretName) }}
{{- $hosts := append $members "localhost" }}
{{- /* The certificate is made once, so it names the Service of read replicas even if there are none. */}}
{{- range list $name (printf "%s-replicas" $name) }}
{{- $service := printf "%s.%s" . $.Release.Namespace }}
{{- $hosts = concat $hosts (list . $service (printf "%s.svc" $service) (printf "%s.svc.%v" $service $.Values.clusterDomain)) }}
{{- end }}
---
{{ include "quorate.certificate" (dict "root" . "name" (printf "%s-tls" $name) "hosts" $hosts "renewal" .Values.tls.renewal) }}
{{- end }}
{{- range include "quorate.keptCertificates" . | fromJsonArray }}
---
{{ include "quorate.certificate" (dict "root" $ "name" .) }}
{{- end }}
