{{/*
What earlier upgrades have applied, and the guard against values that are older than that. A template cannot tell a value that the
operator has typed from one that Helm has reused or reset. So the guard asks, and confirmRevision is the answer.
*/}}

{{/*
The record on the voters' StatefulSet, which changes together with the pods. It has the revision, its settings and its removeMembers.
Its `before` has the settings that --reuse-values takes if that revision fails. They are null if chart 0.4.0 has applied them.
This adds hasFailed, which says that Helm does not reuse the revision's values.
*/}}
{{- define "quorate.applied" -}}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) }}
{{- $applied := dig "metadata" "annotations" "quorate/applied" "{}" $present | fromJson }}
{{- if $applied }}
  {{- range $revision := untilStep (int $applied.revision) (int .Release.Revision) 1 }}
    {{- $stored := lookup "v1" "Secret" $.Release.Namespace (printf "sh.helm.release.v1.%s.v%d" $.Release.Name $revision) }}
    {{- $status := dig "metadata" "labels" "status" "" $stored }}
    {{- /* A later revision is deployed after a rollback, which brings back an old record. */}}
    {{- if or (eq $revision (int $applied.revision)) (eq $status "deployed") }}
      {{- $_ := set $applied "hasFailed" (regexMatch "^(failed|pending)" $status) }}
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
{{- $_ = set $record "before" $applied.settings }}
{{- if $applied.hasFailed }}{{ $_ = set $record "before" $applied.before }}{{ end }}
{{- /* Until a revision is deployed, Helm reuses the values of the last one, although it has failed. */}}
{{- $_ = set $record "isFirst" (or .Release.IsInstall (and $applied.hasFailed $applied.isFirst) false) }}
{{- toJson $record }}
{{- end }}

{{/* The data directories that the release has had. The last one is the present one. */}}
{{- define "quorate.folders" -}}
{{- $name := include "quorate.name" . }}
{{- $folders := dig "data" "folders" "[]" (lookup "v1" "ConfigMap" .Release.Namespace $name) | fromJsonArray }}
{{- range dig "spec" "template" "spec" "containers" list (lookup "apps/v1" "StatefulSet" .Release.Namespace $name) }}
  {{- range .args }}
    {{- $folder := trimPrefix "--data-dir=/data/" . }}
    {{- if ne $folder . }}{{ $folders = append (without $folders $folder) $folder }}{{ end }}
  {{- end }}
{{- end }}
{{- toJson $folders }}
{{- end }}

{{/* The data directory. Chart 0.4.0 may have named it after a float, such as 2.0261231e+07, and then the data is there. */}}
{{- define "quorate.folder" -}}
{{- $wanted := .Values.storage.folder }}
{{- $present := include "quorate.folders" . | fromJsonArray | last | toString }}
{{- if and (kindIs "int64" $wanted) (eq $present (float64 $wanted | toString)) }}{{ $present }}
{{- else if not (kindIs "invalid" $wanted) }}{{ $wanted }}
{{- end }}
{{- end }}

{{/* The settings of a failed upgrade that this one would take back, with the values that they have now. */}}
{{- define "quorate.undone" -}}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- $undone := list }}
{{- if and $applied.hasFailed (not $applied.isFirst) }}
  {{- $settings := include "quorate.settings" . | fromJson }}
  {{- /* The way back from an image that does not start must stay open. */}}
  {{- $mayBeWrongImage := include "quorate.podsDown" . | fromJsonArray }}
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

{{/* Refuses what old values would do, and names all of it at once. The confirmation has a revision, so reusing it orders nothing. */}}
{{- define "quorate.guardOldValues" -}}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- $doubts := list }}

{{- with include "quorate.undone" . | fromJsonArray }}
  {{- $doubts = append $doubts (printf "Revision %d has failed, so --reuse-values does not have its values, but they are in effect. This upgrade would undo some. To keep them, set them again: %s." (int $applied.revision) (join ", " .)) }}
{{- end }}

{{- /* A forgotten --reuse-values brings the default, also to a release that has no record of it. */}}
{{- $folders := include "quorate.folders" . | fromJsonArray }}
{{- $folder := include "quorate.folder" . }}
{{- if and $folders (ne $folder (last $folders)) (has $folder (append $folders "data")) }}
  {{- $doubts = append $doubts (printf "This upgrade changes storage.folder from %s back to %s, which has older data or none. To keep the data, add --set-string storage.folder=%s." (last $folders) $folder (last $folders)) }}
{{- end }}

{{- $returned := list }}
{{- range (include "quorate.members" . | fromJson).leaving }}
  {{- if has . ($applied.removeMembers | default list) }}{{ $returned = append $returned . }}{{ end }}
{{- end }}
{{- with $returned }}
  {{- $doubts = append $doubts (printf "This upgrade would remove %s, but removeMembers is from an earlier upgrade, and the StatefulSet has grown since. To keep them, raise replicas or readReplicas.count, and add --set removeMembers= ." (join ", " .)) }}
{{- end }}

{{- if not .Values.tls.enabled }}
  {{- $name := printf "%s-tls" (include "quorate.name" .) }}
  {{- $secret := lookup "v1" "Secret" .Release.Namespace $name }}
  {{- $isOurs := eq .Release.Name (dig "metadata" "annotations" "meta.helm.sh/release-name" "" $secret) }}
  {{- if and $isOurs (eq "quorate" (dig "metadata" "labels" "app.kubernetes.io/name" "" $secret)) }}
    {{- $doubts = append $doubts (printf "This upgrade turns TLS off, and deletes the Secret %s with the CA that the clients trust. To keep it, add --reuse-values or correct your values." $name) }}
  {{- end }}
{{- end }}

{{- if and $doubts (ne (int .Values.confirmRevision) (int .Release.Revision)) }}
{{- fail (printf "%s If you want this upgrade as it is, add --set confirmRevision=%d" (join " " $doubts) (int .Release.Revision)) }}
{{- end }}
{{- end }}
