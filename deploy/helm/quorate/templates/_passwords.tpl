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
  {{- fail "The volumes of an earlier release exist, and their clients may have no passwords. Set auth.enabled=false to run without authentication, or auth.enabled=true to require it. With true, also set auth.secretName to a Secret whose key root holds the data's root password, or a new one if the data has none" }}
  {{- end }}

  {{- if or $auth.enabled (ne $before.state "off") }}
    {{- $name := $auth.secretName | default $before.secretName | default (include "quorate.generatedPasswords" .) | toString }}
    {{- /* A new password would not be the one in the data. */}}
    {{- $mayHavePassword := or $before.secretName (has $before.state (list "on" "unknown")) }}
    {{- if and $mayHavePassword (not $auth.secretName) (not (lookup "v1" "Secret" .Release.Namespace $name)) }}
    {{- fail (printf "The data may have a root password, but the chart cannot find its Secret %q. Create that Secret, or name another one in auth.secretName. Its key root must hold that password, or a new one if the data has none" $name) }}
    {{- end }}
    {{- $name }}
  {{- else if $auth.secretName }}
  {{- fail "auth.secretName has no effect, because the release runs without authentication. Set auth.enabled=true to require passwords, or auth.enabled=false to stay open" }}
  {{- end }}
{{- end }}
{{- end }}

{{/*
Generates the Secret if it does not exist, and otherwise checks that it has all users. The Secret is a hook, because Helm does not
count hooks as part of a release. So no upgrade, rollback or uninstallation changes or deletes it. A Secret that the values name
is not checked, because a parent chart may fill it in the same upgrade.
*/}}
{{- define "quorate.passwordSecret" -}}
{{- $name := include "quorate.passwords" . }}
{{- if and $name (not .Values.auth.secretName) }}
{{- $present := lookup "v1" "Secret" .Release.Namespace $name }}
{{- $missing := list }}
{{- range $user, $rights := merge (dict "root" dict) (.Values.auth.users | default dict) }}
  {{- if not (hasKey ($present.data | default dict) $user) }}
    {{- $missing = append $missing $user }}
  {{- end }}
{{- end }}

{{- if and (not $present) .Values.restore.enabled }}
  {{- /* The users' Job would write generated passwords over the restored ones. */}}
  {{- fail (printf "Restored data has its own passwords. First create the Secret %s with the password of each user that it had: %s" $name (join ", " $missing)) }}
{{- else if not $present }}
---
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    helm.sh/hook: pre-install,pre-upgrade
    # The default policy would first delete a Secret that someone has created in the meantime.
    helm.sh/hook-delete-policy: hook-failed
data:
  {{- range $missing }}
  {{ quote . }}: {{ randAlphaNum 32 | b64enc | quote }}
  {{- end }}
{{- else if $missing }}
  {{- $keys := dict }}
  {{- range $missing }}{{ $_ := set $keys . "PASSWORD" }}{{ end }}
  {{- fail (printf "The Secret %s has no password for %s. Choose one, and run: kubectl patch secret -n %s %s -p '%s'" $name (join ", " $missing) .Release.Namespace $name (dict "stringData" $keys | toJson)) }}
{{- end }}
{{- end }}
{{- end }}
