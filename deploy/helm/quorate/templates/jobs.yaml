{{- include "quorate.restoreIntegers" . }}
{{- $name := include "quorate.name" . }}
{{- $isServing := include "quorate.isServing" . }}
{{- $members := include "quorate.members" . | fromJson }}
{{- include "quorate.guardMembers" (dict "root" . "members" $members "isServing" $isServing) }}
{{- /*
Members leave the cluster before their pods are deleted. A pod that is just starting can join until then, and would stay behind as a
voter without a pod, so the Job runs again afterwards. Its deadline is below Helm's default timeout, so it ends with the upgrade.
*/}}
{{- if include "quorate.removing" . | fromJsonArray }}
{{- $hook := empty $members.leaving | ternary "post-upgrade" "pre-upgrade,post-upgrade" }}
{{- $only := printf "--only-pods-of=%s,%s" $name (include "quorate.replicaName" .) }}
{{- $args := concat (list "member" "keep" $only) $members.wanted }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" $hook "args" $args "spec" (dict "activeDeadlineSeconds" 280)) }}
{{- else if and $members.joining (include "quorate.applied" . | fromJson).followsFailure }}
{{- /*
After a shorter timeout or an interrupt, that Job is still running, and would remove the members that this upgrade adds. So a Job of
the same name replaces it, and completes without a pod. No other upgrade looks for it, because that takes permissions on Jobs.
*/}}
{{- if lookup "batch/v1" "Job" .Release.Namespace (print $name "-shrink") }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" "pre-upgrade" "args" (list "version") "spec" (dict "completions" 0)) }}
{{- end }}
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
