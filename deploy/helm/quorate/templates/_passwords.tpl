{{/* Whether the release has authentication, and the Secret with its passwords. */}}

{{- define "quorate.generatedPasswords" -}}
{{ include "quorate.name" . }}-passwords
{{- end }}

{{/*
What the release had before this upgrade, or what an earlier release has left in the volumes. Its state is `new`, `on`, `off` or
`unknown`, and its secretName names the Secret that last had the passwords.
*/}}
{{- define "quorate.authBefore" -}}
{{- $present := lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.name" .) }}
{{- $record := (include "quorate.folderRecord" . | fromJson).data | default dict }}
{{- $before := dict "state" "new" "secretName" (get $record "passwords") }}
{{- if $present }}
  {{- $_ := set $before "state" (hasKey ($present.data | default dict) "users.json" | ternary "on" "off") }}
  {{- /* Up to 0.7.0, the chart does not record the Secret. */}}
  {{- if and (eq $before.state "on") (not $before.secretName) }}
    {{- range (include "quorate.presentPod" . | fromJson).volumes }}
      {{- if eq .name "passwords" }}{{ $_ := set $before "secretName" .secret.secretName }}{{ end }}
    {{- end }}
  {{- end }}
{{- else if eq (get $record "auth") "true" }}
  {{- $_ := set $before "state" "on" }}
{{- else if or $record (include "quorate.hasVolumes" .) }}
  {{- /* Even if the data is known to be open, a new release may neither stay open nor lock out its clients unasked. */}}
  {{- $_ := set $before "state" "unknown" }}
{{- end }}
{{- toJson $before }}
{{- end }}

{{/* The name of the Secret with the passwords. It is empty if the release has no authentication. */}}
{{- define "quorate.passwords" -}}
{{- $auth := .Values.auth }}
{{- $isUnset := or (kindIs "invalid" $auth.enabled) (eq (toString $auth.enabled) "") }}
{{- if and $auth.enabled $auth.secretName }}
  {{- $auth.secretName }}
{{- else if or $auth.enabled $isUnset }}
  {{- if include "quorate.isOnlyRendered" . }}
  {{- fail "A rendering can neither see whether the release has authentication, nor keep a generated password. Set auth.enabled=true and auth.secretName, the name of a Secret whose key root holds root's password. For a release that runs without authentication, set auth.enabled=false" }}
  {{- end }}
  {{- $before := include "quorate.authBefore" . | fromJson }}
  {{- if and $isUnset (eq $before.state "unknown") }}
  {{- fail "The volumes of an earlier release exist, and their clients may have no passwords. Set auth.enabled=false to run without authentication, or auth.enabled=true to require it. If the data has a root password, also name its Secret in auth.secretName" }}
  {{- end }}

  {{- if or $auth.enabled (ne $before.state "off") }}
    {{- $name := $auth.secretName | default $before.secretName | toString }}
    {{- /* A new password would not be the one in the data. */}}
    {{- $mustExist := or (eq $before.state "on") (not (has $name (list "" (include "quorate.generatedPasswords" .)))) }}
    {{- if and $mustExist (not $auth.secretName) (not (and $name (lookup "v1" "Secret" .Release.Namespace $name))) }}
    {{- fail (printf "The release has had a root password, but the chart cannot find its Secret %s. Set auth.secretName to a Secret whose key root holds that password" (quote $name)) }}
    {{- end }}
    {{- $name | default (include "quorate.generatedPasswords" .) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* The chart's own Secret, if the release uses it. Each user gets a password once. */}}
{{- define "quorate.passwordSecret" -}}
{{- $name := include "quorate.generatedPasswords" . }}
{{- if eq $name (include "quorate.passwords" .) }}
{{- $present := lookup "v1" "Secret" .Release.Namespace $name }}
{{- /* The operator's own Secret may have this name. */}}
{{- if or (dig "metadata" "annotations" "quorate/generated" "" $present) (not (or $present .Values.auth.secretName)) }}
{{- $data := $present.data | default dict }}
{{- range $user, $rights := merge (dict "root" dict) (.Values.auth.users | default dict) }}
  {{- if not (or (hasKey $data $user) (get ($rights | default dict) "password-file")) }}
    {{- $_ := set $data $user (randAlphaNum 32 | b64enc) }}
  {{- end }}
{{- end }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    # The volumes and the backup outlive the release, and their users have these passwords.
    helm.sh/resource-policy: keep
    quorate/generated: "true"
data: {{- toYaml $data | nindent 2 }}
{{- end }}
{{- end }}
{{- end }}
