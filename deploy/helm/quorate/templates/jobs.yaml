{{- include "quorate.restoreIntegers" . }}
{{- $name := include "quorate.name" . }}
{{- $isServing := not (or .Values.stopped (include "quorate.isRestoring" .)) }}
{{- $members := include "quorate.members" . | fromJson }}
{{- include "quorate.guardMembers" (dict "root" . "members" $members "isServing" $isServing) }}
{{- /*
Members leave the cluster before their pods are deleted. A pod that is just starting can join until then, and would stay behind as a
voter without a pod, so the Job runs again afterwards.
*/}}
{{- if $members.leaving }}
{{- $only := printf "--only-pods-of=%s,%s" $name (include "quorate.replicaName" .) }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" "pre-upgrade,post-upgrade" "args" (concat (list "member" "keep" $only) $members.wanted)) }}
{{- end }}
{{- if and .Values.auth.enabled $isServing }}
---
{{- include "quorate.job" (dict "root" . "name" "users" "hook" "post-install,post-upgrade" "args" (list "auth" "apply" "/etc/quorate/users/users.json")) }}
{{- end }}
{{- /*
`helm test` fails unless every voter serves. Helm knows the kinds only from a cluster, so `helm template` leaves out this Job, which
`kubectl apply` would run at once.
*/}}
{{- if .Capabilities.APIVersions.Has "batch/v1/Job" }}
---
{{- include "quorate.job" (dict "root" . "name" "test" "hook" "test" "args" (list "endpoint" "health")) }}
{{- end }}
