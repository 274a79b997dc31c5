{{- include "quorate.restoreIntegers" . }}
{{- $name := include "quorate.name" . }}
{{- $isServing := not (or .Values.stopped (include "quorate.isRestoring" .)) }}
{{- /* Helm knows the kinds only from a cluster. So `helm template` leaves out the Jobs that `kubectl apply` should not create. */}}
{{- $hasCluster := .Capabilities.APIVersions.Has "batch/v1/Job" }}
{{- $members := include "quorate.members" . | fromJson }}
{{- include "quorate.guardMembers" (dict "root" . "members" $members "isServing" $isServing) }}
{{- /*
Members leave the cluster before their pods are deleted. A pod that is just starting can join until then, and would stay behind as a
voter without a pod, so the Job runs again afterwards. Its deadline is below Helm's default timeout, so it ends with the upgrade.
*/}}
{{- if and $isServing (include "quorate.removing" . | fromJsonArray) }}
{{- $hook := empty $members.leaving | ternary "post-upgrade" "pre-upgrade,post-upgrade" }}
{{- $only := printf "--only-pods-of=%s,%s" $name (include "quorate.replicaName" .) }}
{{- $args := concat (list "member" "keep" $only) $members.wanted }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" $hook "args" $args "spec" (dict "activeDeadlineSeconds" 280)) }}
{{- end }}
{{- /*
Helm leaves the Job of a failed upgrade running, and that Job would remove members that a later revision wants. So a Job of the same
name replaces it, and completes without a pod. A rollback runs hooks that were rendered earlier, so it always does this.
*/}}
{{- if $hasCluster }}
{{- $isLeftOver := lookup "batch/v1" "Job" .Release.Namespace (print $name "-shrink") | empty | not }}
{{- $hook := and $isLeftOver (empty $members.leaving) | ternary "pre-install,pre-upgrade,pre-rollback" "pre-rollback" }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" $hook "args" (list "version") "spec" (dict "completions" 0)) }}
{{- end }}
{{- if and .Values.auth.enabled $isServing }}
---
{{- include "quorate.job" (dict "root" . "name" "users" "hook" "post-install,post-upgrade" "args" (list "auth" "apply" "/etc/quorate/users/users.json")) }}
{{- end }}
{{- /* `helm test` fails unless every voter serves. */}}
{{- if $hasCluster }}
---
{{- include "quorate.job" (dict "root" . "name" "test" "hook" "test" "args" (list "endpoint" "health")) }}
{{- end }}
