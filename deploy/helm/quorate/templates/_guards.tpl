{{/* The state of the running release, and the upgrades that the chart refuses. Tools that only render the chart see no state. */}}

{{/* Is not empty if a tool only renders the chart. A cluster answers with a list even if it is empty, and Helm itself lists Secrets. */}}
{{- define "quorate.isOnlyRendered" -}}
{{ if not (lookup "v1" "Secret" .Release.Namespace "") }}true{{ end }}
{{- end }}

{{/* The names of the members that the values ask for (wanted), and of those that this upgrade adds (joining) and removes (leaving). */}}
{{- define "quorate.members" -}}
{{- $name := include "quorate.name" . }}
{{- $replicaName := include "quorate.replicaName" . }}
{{- $recorded := (lookup "v1" "ConfigMap" .Release.Namespace $name).data | default dict }}
{{- /* The ConfigMap of chart 0.4.0 has only the list of voters. */}}
{{- $voters := get $recorded "voters" | default (get $recorded "initial-cluster" | splitList "," | compact | len) }}
{{- $members := dict "wanted" list "joining" list "leaving" list }}
{{- range list (list $name .Values.replicas $voters) (list $replicaName (include "quorate.replicaCount" .) (get $recorded "read-replicas")) }}
  {{- $set := first . }}
  {{- $wanted := int (index . 1) }}
  {{- /* `kubectl scale` adds members, too. */}}
  {{- $present := max (int (last .)) (int ((lookup "apps/v1" "StatefulSet" $.Release.Namespace $set).spec).replicas) }}
  {{- range $number := until (int (max $wanted $present)) }}
    {{- range $kind, $applies := dict "wanted" (lt $number $wanted) "joining" (ge $number $present) "leaving" (ge $number $wanted) }}
      {{- if $applies }}{{ $_ := set $members $kind (append (get $members $kind) (printf "%s-%d" $set $number)) }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $members }}
{{- end }}

{{/* removeMembers as a list. */}}
{{- define "quorate.namedForRemoval" -}}
{{- $named := .Values.removeMembers | default list }}
{{- kindIs "string" $named | ternary (list $named) $named | toJson }}
{{- end }}

{{/*
The members that this upgrade has to remove. Members whose pods a failed upgrade has deleted no longer count as leaving, but may still
be in the cluster.
*/}}
{{- define "quorate.removing" -}}
{{- $members := include "quorate.members" . | fromJson }}
{{- $removing := $members.leaving }}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- if and $applied.hasFailed (include "quorate.isServing" .) }}
  {{- range $applied.removing }}
    {{- if not (has . $members.wanted) }}{{ $removing = append $removing . }}{{ end }}
  {{- end }}
{{- end }}
{{- uniq $removing | toJson }}
{{- end }}

{{/*
The names that this upgrade lets join although the cluster may have removed them. These are the members that it adds, and those of the
last upgrade if its Job has not finished, because this upgrade deletes that Job. A first installation and a rendering add no members.
*/}}
{{- define "quorate.allowing" -}}
{{- $name := include "quorate.name" . }}
{{- $members := include "quorate.members" . | fromJson }}
{{- $exists := or (lookup "v1" "ConfigMap" .Release.Namespace $name) (include "quorate.folderRecord" . | fromJson) }}
{{- $allowing := empty $exists | ternary list $members.joining }}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- if $applied.allowing }}
  {{- $job := lookup "batch/v1" "Job" .Release.Namespace (printf "%s-allow-%d" $name (int $applied.revision)) }}
  {{- $wasDue := or $job $applied.hasFailed $applied.settings.stopped (get $applied.settings "restore.enabled") }}
  {{- if and $wasDue (not ($job.status).succeeded) }}
    {{- range $applied.allowing }}
      {{- if has . $members.wanted }}{{ $allowing = append $allowing . }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- include "quorate.hasOldImage" . | empty | ternary (uniq $allowing | sortAlpha) list | toJson }}
{{- end }}

{{/*
Refuses to remove a member that the operator has not named. A lower number is not enough, because it can also come from a forgotten
--reuse-values or an old values file. Takes root, members and isServing.
*/}}
{{- define "quorate.guardMembers" -}}
{{- $named := include "quorate.namedForRemoval" .root | fromJsonArray }}
{{- $leaving := .members.leaving }}
{{- range $leaving }}
  {{- if not (has . $named) }}
  {{- fail (printf "This upgrade lowers replicas or readReplicas.count, and would remove %s from the cluster. To keep them, add --reuse-values or correct your values. To remove them permanently, add --set 'removeMembers={%s}'" (join ", " $leaving) (join "," $leaving)) }}
  {{- end }}
{{- end }}
{{- /* The order of a failed upgrade is not an order of this one. */}}
{{- $removing := include "quorate.removing" .root | fromJsonArray }}
{{- range $removing }}
  {{- if not (has . $named) }}
  {{- fail (printf "A failed upgrade has deleted the pod %s, which may still be a member. To keep the member, raise replicas or readReplicas.count. To remove it permanently, add --set 'removeMembers={%s}'" . (join "," $removing)) }}
  {{- end }}
{{- end }}
{{- /* A name that stayed in the values would let a later mistake remove the new member of that name. */}}
{{- range $named }}
  {{- if has . $.members.wanted }}
  {{- fail (printf "removeMembers names %s, but replicas or readReplicas.count includes that pod. To remove it, lower the number. To add it again, delete its old volume claim data-%s, and add --set removeMembers=" . .) }}
  {{- end }}
{{- end }}
{{- /* `member keep` refuses the names of members that have not joined. */}}
{{- if and $leaving .members.joining }}
{{- fail "One upgrade cannot both add and remove members. Change replicas and readReplicas.count in separate upgrades" }}
{{- end }}
{{- if and $removing (include "quorate.hasOldImage" .root) }}
{{- fail (printf "The image %v cannot limit a removal to the members that you have named. Upgrade image.tag first" .root.Values.image.tag) }}
{{- end }}
{{- if and $leaving (not .isServing) }}
{{- fail "Members can be removed only from a running cluster. Remove them in an upgrade without stopped and restore.enabled" }}
{{- end }}
{{- end }}

{{/* The pod specification of the voters' StatefulSet, or that of the first pod while the StatefulSet is deleted. */}}
{{- define "quorate.presentPod" -}}
{{- $name := include "quorate.name" . }}
{{- $pod := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | dig "spec" "template" dict }}
{{- if not (or $pod .Release.IsInstall) }}{{ $pod = lookup "v1" "Pod" .Release.Namespace (print $name "-0") }}{{ end }}
{{- $pod.spec | default dict | toJson }}
{{- end }}

{{/* Takes a pod, and is not empty if it is ready. */}}
{{- define "quorate.isReady" -}}
{{- range dig "status" "conditions" list . }}
  {{- if and (eq .type "Ready") (eq .status "True") }}true{{ end }}
{{- end }}
{{- end }}

{{/* The image and the arguments of each voter and read replica that is ready. */}}
{{- define "quorate.readyContainers" -}}
{{- $containers := list }}
{{- range $set := list (include "quorate.name" .) (include "quorate.replicaName" .) }}
  {{- range $number := until (int ((lookup "apps/v1" "StatefulSet" $.Release.Namespace $set).spec).replicas) }}
    {{- $pod := lookup "v1" "Pod" $.Release.Namespace (printf "%s-%d" $set $number) }}
    {{- if include "quorate.isReady" $pod }}
      {{- range $pod.spec.containers }}
        {{- if eq .name "quorate" }}{{ $containers = append $containers (pick . "image" "args") }}{{ end }}
      {{- end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $containers }}
{{- end }}

{{/* The voters' pods that should run, and are not ready. */}}
{{- define "quorate.podsDown" -}}
{{- $name := include "quorate.name" . }}
{{- $down := list }}
{{- range $number := until (int ((lookup "apps/v1" "StatefulSet" .Release.Namespace $name).spec).replicas) }}
  {{- $pod := printf "%s-%d" $name $number }}
  {{- if not (include "quorate.isReady" (lookup "v1" "Pod" $.Release.Namespace $pod)) }}{{ $down = append $down $pod }}{{ end }}
{{- end }}
{{- toJson $down }}
{{- end }}

{{/*
Refuses a rolling restart that would lose the quorum, or prints a doubt if the permission for it may be left over. Kubernetes replaces
the last pod first, even while another one is down.
This guard and the following ones take root, the present StatefulSet, whether its pods change, and the pods that are down.
*/}}
{{- define "quorate.guardQuorum" -}}
{{- /* Members leave before the pods restart, so only those that stay count. */}}
{{- $count := min .present.spec.replicas (int .root.Values.replicas) }}
{{- $down := .down }}
{{- range (include "quorate.members" .root | fromJson).leaving }}{{ $down = without $down . }}{{ end }}
{{- $hasNoSpare := eq (sub $count (len $down)) (add1 (div $count 2)) }}
{{- $isLastDown := has (printf "%s-%d" .present.metadata.name (sub $count 1)) $down }}
{{- if and .changes $down $hasNoSpare (not $isLastDown) }}
  {{- $loss := printf "This upgrade restarts the pods, and the cluster would lose its quorum. Not ready: %s." (join ", " $down) }}
  {{- if not .root.Values.restartWithoutSpare }}
  {{- fail (print $loss " Repair those pods first, or accept an outage with --set restartWithoutSpare=true") }}
  {{- else if dig "restartWithoutSpare" true (include "quorate.applied" .root | fromJson) }}
    {{- print $loss " restartWithoutSpare may be from an earlier upgrade." }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Refuses to switch running pods to other data. */}}
{{- define "quorate.guardData" -}}
{{- $wasRestoring := dig "metadata" "annotations" "quorate/restoring" "" .present }}
{{- $isRestoring := include "quorate.isRestoring" .root }}
{{- if and $isRestoring (not $wasRestoring) }}
{{- fail "restore.enabled would stop running members. Upgrade with --set stopped=true first" }}
{{- end }}
{{- if and $wasRestoring (not $isRestoring) .down }}
{{- fail (printf "%s is not ready, so the members could bootstrap an empty cluster. Finish the restore first, or cancel it with --set stopped=true" (first .down)) }}
{{- end }}
{{- $folder := include "quorate.folder" .root }}
{{- range .present.spec.template.spec.containers }}
  {{- if and (eq .name "quorate") (not (has (print "--data-dir=/data/" $folder) .args)) }}
  {{- fail (printf "This upgrade changes storage.folder to %q while the pods are running. To keep their data, add --reuse-values or correct your values. To switch to another data directory, upgrade with --set stopped=true first" $folder) }}
  {{- end }}
{{- end }}
{{- end }}

{{/* Kubernetes refuses a new size, too, but only after Helm has changed the other objects, and its error does not say what to do. */}}
{{- define "quorate.guardVolumes" -}}
{{- $size := (first .present.spec.volumeClaimTemplates).spec.resources.requests.storage }}
{{- if ne (include "quorate.bytes" $size) (include "quorate.bytes" .root.Values.storage.size) }}
{{- fail (printf "This upgrade changes storage.size from %v to %v, which a StatefulSet does not allow. To keep the size, add --reuse-values or correct your values. To change it, follow \"Grow the volumes\" in docs/helm.md" $size .root.Values.storage.size) }}
{{- end }}
{{- end }}

{{/* A quantity as a number. Kubernetes rewrites quantities, such as 1.5Gi to 1536Mi, so their texts cannot be compared. */}}
{{- define "quorate.bytes" -}}
{{- $unit := regexFind "[kKMGTPE]i?$" (toString .) }}
{{- $bytes := toString . | trimSuffix $unit | float64 }}
{{- range until (get (dict "K" 1 "M" 2 "G" 3 "T" 4 "P" 5 "E" 6) (trunc 1 $unit | upper) | int) }}
  {{- $bytes = mulf $bytes (hasSuffix "i" $unit | ternary 1024 1000) }}
{{- end }}
{{- ceil $bytes | int64 }}
{{- end }}
