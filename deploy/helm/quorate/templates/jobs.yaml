{{- $name := include "quorate.name" . }}
{{- /* Members leave the cluster before their pods go. A rendering that cannot see the present number assumes that it falls. */}}
{{- $present := (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec }}
{{- if and .Release.IsUpgrade (or (not $present) (gt (int $present.replicas) (int .Values.replicas))) }}
{{- $args := list "member" "keep" }}
{{- range until (int .Values.replicas) }}
{{- $args = append $args (printf "%s-%d" $name .) }}
{{- end }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" "pre-upgrade" "args" $args) }}
{{- end }}
{{- if .Values.auth.enabled }}
---
{{- include "quorate.job" (dict "root" . "name" "users" "hook" "post-install,post-upgrade" "args" (list "auth" "apply" "/etc/quorate/users/users.json")) }}
{{- end }}
