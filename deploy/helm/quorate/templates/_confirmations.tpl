{{/*
The record of what earlier upgrades have applied, and the guard against outdated values. A template cannot tell a value that the
operator has typed from one that Helm has reused or reset, so the guard asks the operator to confirm with confirmRevision.
*/}}

{{/*
The record on the voters' StatefulSet, which changes together with the pods. It has the revision, its settings, its removeMembers and
restartWithoutSpare, its keptCertificates, and the members that it was removing and allowing. Its `before` has the settings that
--reuse-values takes if that revision fails. They are null if chart 0.4.0 has applied them. This template adds hasFailed, which is true
if Helm does not reuse the revision's values. It also adds mayHaveLeftJob, which is true if a revision has failed that may have been
removing members, even if a rollback came next. That is unknown for a later revision, which has failed before it could write its record.
*/}}
{{- define "quorate.applied" -}}
{{- $name := include "quorate.name" . }}
{{- /* The ConfigMap has a copy, because the operator deletes the StatefulSet to grow the volumes. */}}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name | default (lookup "v1" "ConfigMap" .Release.Namespace $name) }}
{{- $applied := dig "metadata" "annotations" "quorate/applied" "{}" $present | fromJson }}
{{- if $applied }}
  {{- range $revision := untilStep (int $applied.revision) (int .Release.Revision) 1 }}
    {{- $stored := lookup "v1" "Secret" $.Release.Namespace (printf "sh.helm.release.v1.%s.v%d" $.Release.Name $revision) }}
    {{- $status := dig "metadata" "labels" "status" "" $stored }}
    {{- $isFailed := regexMatch "^(failed|pending)" $status }}
    {{- if and $isFailed (or $applied.removing (ne $revision (int $applied.revision))) }}
      {{- $_ := set $applied "mayHaveLeftJob" true }}
    {{- end }}
    {{- /* A later revision is deployed after a rollback, which brings back an old record. */}}
    {{- if or (eq $revision (int $applied.revision)) (eq $status "deployed") }}
      {{- $_ := set $applied "hasFailed" $isFailed }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $applied }}
{{- end }}

{{/* The record of this revision. */}}
{{- define "quorate.record" -}}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- $record := dict "revision" .Release.Revision "settings" (include "quorate.settings" . | fromJson) }}
{{- $_ := set $record "removeMembers" (include "quorate.namedForRemoval" . | fromJsonArray) }}
{{- $_ = set $record "removing" (include "quorate.removing" . | fromJsonArray) }}
{{- $_ = set $record "allowing" (include "quorate.allowing" . | fromJsonArray) }}
{{- $_ = set $record "keptCertificates" (include "quorate.keptCertificates" . | fromJsonArray) }}
{{- $_ = set $record "restartWithoutSpare" (or .Values.restartWithoutSpare (and $applied.hasFailed $applied.restartWithoutSpare) false) }}
{{- $_ = set $record "before" $applied.settings }}
{{- if $applied.hasFailed }}{{ $_ = set $record "before" $applied.before }}{{ end }}
{{- /* Until a revision is deployed, Helm reuses the values of the last one, although it has failed. */}}
{{- $_ = set $record "isFirst" (or .Release.IsInstall (and $applied.hasFailed $applied.isFirst) false) }}
{{- toJson $record }}
{{- end }}

{{/* The TLS protection that this upgrade would remove. A change to another Secret of the operator is not a default value. */}}
{{- define "quorate.tlsDoubts" -}}
{{- $pod := include "quorate.presentPod" . | fromJson }}
{{- $mounted := dict }}
{{- range $pod.volumes }}{{ $_ := set $mounted .name (dig "secret" "secretName" "" .) }}{{ end }}

{{- $losses := list }}
{{- range $volume, $setting := dict "tls" "tls" "peer-tls" "peerTls" }}
  {{- $values := get $.Values $setting }}
  {{- $isOn := or (eq $volume "peer-tls") $values.enabled }}
  {{- $name := printf "%s-%s" (include "quorate.name" $) $volume }}
  {{- $present := get $mounted $volume }}
  {{- if and $present (not $isOn) }}
    {{- $losses = append $losses "turns TLS off" }}
  {{- else if and $present (ne $present $name) (not $values.secretName) }}
    {{- $losses = append $losses (printf "replaces %s.secretName=%s with a certificate that the chart generates" $setting $present) }}
  {{- end }}
{{- end }}

{{- $wasRequired := has "--client-cert-auth" ((dig "containers" (list dict) $pod | first).args | default list) }}
{{- if and $wasRequired (not .Values.tls.requireClientCertificates) (not (has "--client-cert-auth" (.Values.extraArgs | default list))) }}
  {{- $losses = append $losses "stops requiring client certificates" }}
{{- end }}
{{- $doubt := printf "This upgrade %s. To keep the current configuration, add --reuse-values or correct your values." (join ", and " $losses) }}
{{- empty $losses | ternary list (list $doubt) | toJson }}
{{- end }}

{{/* The settings that this upgrade would reset to their defaults, where that stops the backup, refuses writes or deletes history. */}}
{{- define "quorate.resetDoubts" -}}
{{- $before := (include "quorate.applied" . | fromJson).settings | default dict }}
{{- $after := include "quorate.settings" . | fromJson }}
{{- $reset := list }}
{{- range list "backup.url" "backup.credentialsSecret" "backup.keySecret" }}
  {{- if and (get $before .) (not (get $after .)) }}{{ $reset = append $reset . }}{{ end }}
{{- end }}
{{- if and (eq $after.quotaBytes "2147483648") (gt (int64 $before.quotaBytes) 2147483648) }}{{ $reset = append $reset "quotaBytes" }}{{ end }}
{{- if and $before (eq (get $after "compactionRetention") "1h") (ne (get $before "compactionRetention") "1h") }}
  {{- $reset = append $reset "compactionRetention" }}
{{- end }}
{{- $doubt := printf "This upgrade resets %s to the default. To keep the current configuration, add --reuse-values or correct your values." (join ", " $reset) }}
{{- empty $reset | ternary list (list $doubt) | toJson }}
{{- end }}

{{/* The settings of a failed upgrade that this one would undo, with their current values. */}}
{{- define "quorate.undone" -}}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- $undone := list }}
{{- if and $applied.hasFailed (not $applied.isFirst) }}
  {{- $settings := include "quorate.settings" . | fromJson }}
  {{- /* The operator must always be able to revert an image that does not start. */}}
  {{- $mayBeWrongImage := include "quorate.podsDown" . | fromJsonArray }}
  {{- $image := (include "quorate.presentPod" . | fromJson | dig "containers" (list dict) | first).image }}
  {{- range include "quorate.readyContainers" . | fromJsonArray }}
    {{- if eq .image $image }}{{ $mayBeWrongImage = false }}{{ end }}
  {{- end }}
  {{- range $path := keys $settings $applied.settings | uniq | sortAlpha }}
    {{- $wanted := get $settings $path }}
    {{- $present := get $applied.settings $path }}
    {{- $mayBeReused := or (not $applied.before) (eq $wanted (get ($applied.before | default dict) $path)) }}
    {{- if and (ne $wanted $present) $mayBeReused (not (and $mayBeWrongImage (hasPrefix "image." $path))) }}
      {{- $undone = append $undone (printf "%s=%s" $path (eq $wanted "true" | ternary "false" $present)) }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $undone }}
{{- end }}

{{/*
Refuses what outdated values would do, and lists all reasons at once. The confirmation stays in the values, so it has a digest of
those reasons and of this installation. It is then not valid for another change, another revision or another installation.
Takes root and the doubts of other guards.
*/}}
{{- define "quorate.guardOldValues" -}}
{{- $doubts := .doubts }}
{{- with .root }}
{{- $applied := include "quorate.applied" . | fromJson }}

{{- with include "quorate.undone" . | fromJsonArray }}
  {{- $doubts = append $doubts (printf "Revision %d failed, so --reuse-values ignores its values, although they are in effect. This upgrade would undo some of them. To keep them, set them again: %s." (int $applied.revision) (join ", " .)) }}
{{- end }}

{{- $doubts = concat $doubts (include "quorate.folderDoubts" . | fromJsonArray) (include "quorate.tlsDoubts" . | fromJsonArray) }}
{{- $doubts = concat $doubts (include "quorate.resetDoubts" . | fromJsonArray) }}

{{- $returned := list }}
{{- range (include "quorate.members" . | fromJson).leaving }}
  {{- if has . ($applied.removeMembers | default list) }}{{ $returned = append $returned . }}{{ end }}
{{- end }}
{{- with $returned }}
  {{- $doubts = append $doubts (printf "This upgrade would remove %s, but removeMembers is from an earlier upgrade, and the StatefulSet has grown since. Add --set removeMembers= and raise replicas or readReplicas.count to keep them." (join ", " .)) }}
{{- end }}

{{- if $doubts }}
  {{- $installation := ((lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.name" .)).metadata).uid }}
  {{- $folderVersion := ((include "quorate.folderRecord" . | fromJson).metadata).resourceVersion }}
  {{- $digest := list $doubts $installation $folderVersion | toJson | sha256sum | trunc 8 }}
  {{- $confirmation := printf "%d-%s" (int .Release.Revision) $digest }}
  {{- if ne (toString .Values.confirmRevision) $confirmation }}
  {{- fail (printf "%s If you intend this change, add --set confirmRevision=%s" (join " " $doubts) $confirmation) }}
  {{- end }}
{{- end }}
{{- end }}
{{- end }}
