{{- $name := include "quorate.name" . }}
{{- /* Members leave the cluster before their pods go. A rendering that cannot see the present number assumes that it falls. */}}
{{- $present := (lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec }}
{{- $replicaName := include "quorate.replicaName" . }}
{{- $replicaCount := int (include "quorate.replicaCount" .) }}
{{- $newVoters := sub (int .Values.replicas) (int ($present).replicas) }}
{{- $newReplicas := sub $replicaCount (int ((lookup "apps/v1" "StatefulSet" .Release.Namespace $replicaName).spec).replicas) }}
{{- if and .Release.IsUpgrade (or (not $present) (lt $newVoters 0) (lt $newReplicas 0)) }}
{{- /* `member keep` refuses the names of members that have not joined. */}}
{{- if and $present (or (gt $newVoters 0) (gt $newReplicas 0)) }}
{{- fail "one upgrade cannot both add and remove members: change replicas and readReplicas.count in separate upgrades" }}
{{- end }}
{{- $args := list "member" "keep" (printf "--only-pods-of=%s,%s" $name $replicaName) }}
{{- range until (int .Values.replicas) }}
{{- $args = append $args (printf "%s-%d" $name .) }}
{{- end }}
{{- range until $replicaCount }}
{{- $args = append $args (printf "%s-%d" $replicaName .) }}
{{- end }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" "pre-upgrade" "args" $args) }}
{{- end }}
{{- if .Values.auth.enabled }}
---
{{- include "quorate.job" (dict "root" . "name" "users" "hook" "post-install,post-upgrade" "args" (list "auth" "apply" "/etc/quorate/users/users.json")) }}
{{- end }}
