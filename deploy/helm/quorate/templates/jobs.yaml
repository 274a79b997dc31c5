{{- include "quorate.restoreIntegers" . }}
{{- $name := include "quorate.name" . }}
{{- $isServing := include "quorate.isServing" . }}
{{- $members := include "quorate.members" . | fromJson }}
{{- include "quorate.guardMembers" (dict "root" . "members" $members "isServing" $isServing) }}
{{- /*
Members leave the cluster before their pods are deleted. A pod that is just starting can join until then, and would stay behind as a
voter without a pod, so the Job runs again afterwards. It must end with its upgrade, so Helm deletes it after a failure or a timeout.
Its deadline is for a Helm that was interrupted.
*/}}
{{- $removing := include "quorate.removing" . | fromJsonArray }}
{{- if $removing }}
{{- $hook := empty $members.leaving | ternary "post-upgrade" "pre-upgrade,post-upgrade" }}
{{- $args := concat (list "member" "keep" (print "--remove-only=" (join "," $removing))) $members.wanted }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" $hook "args" $args "spec" (dict "activeDeadlineSeconds" 280)) }}
{{- else if (include "quorate.applied" . | fromJson).mayHaveLeftJob }}
{{- /*
After an interrupt, that Job is still running, and would remove members that this upgrade keeps. So a Job of the same name replaces
it, and completes without a pod. No other upgrade looks for it, because that takes permissions on Jobs.
*/}}
{{- if lookup "batch/v1" "Job" .Release.Namespace (print $name "-shrink") }}
---
{{- include "quorate.job" (dict "root" . "name" "shrink" "hook" "pre-upgrade" "args" (list "version") "spec" (dict "completions" 0)) }}
{{- end }}
{{- end }}
{{- /*
The cluster does not admit an empty member under a name that it has removed, until this Job allows it. The Job is no hook. A hook after
the upgrade would wait for the new pods under --wait, and a hook before it for a quorum that may need them.
*/}}
{{- $allowing := include "quorate.allowing" . | fromJsonArray }}
{{- if and $allowing $isServing }}
---
{{- include "quorate.job" (dict "root" . "name" (printf "allow-%d" (int .Release.Revision)) "hook" "" "args" (concat (list "member" "allow") $allowing)) }}
{{- end }}
{{- /* The members enable authentication themselves, so a release with only a generated root password has nothing to apply. */}}
{{- if and $isServing (or .Values.auth.users .Values.auth.secretName) (include "quorate.passwords" .) }}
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
