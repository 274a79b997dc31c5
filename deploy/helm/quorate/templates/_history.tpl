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

{{/*
The data directories in which no member has served yet, as this upgrade leaves them if it starts no cluster. Each is "new", or
"restoring" once a restore into it has begun. A ready pod shows that the restore is finished.
*/}}
{{- define "quorate.unusedFolders" -}}
{{- $unused := dig "data" "unused-folders" "{}" (lookup "v1" "ConfigMap" .Release.Namespace (include "quorate.name" .)) | fromJson }}
{{- $folder := include "quorate.folder" . }}
{{- if not (has $folder (include "quorate.folders" . | fromJsonArray)) }}{{ $_ := set $unused $folder "new" }}{{ end }}
{{- if and (hasKey $unused $folder) (include "quorate.isRestoring" .) }}{{ $_ := set $unused $folder "restoring" }}{{ end }}
{{- if $unused }}
  {{- range $container := include "quorate.readyContainers" . | fromJsonArray }}
    {{- range keys $unused }}
      {{- if has (print "--data-dir=/data/" .) $container.args }}{{ $_ := unset $unused . }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $unused }}
{{- end }}

{{/* What speaks against this upgrade's data directory. */}}
{{- define "quorate.folderDoubts" -}}
{{- $folder := include "quorate.folder" . }}
{{- $folders := include "quorate.folders" . | fromJsonArray }}
{{- $unused := include "quorate.unusedFolders" . | fromJson }}
{{- /* An unfinished restore leaves the data where it was. */}}
{{- $withData := "" }}
{{- range $folders }}
  {{- if ne (get $unused .) "restoring" }}{{ $withData = . }}{{ end }}
{{- end }}
{{- $kept := $withData | default (last $folders) }}

{{- $doubts := list }}
{{- if eq (get $unused $folder) "restoring" }}
  {{- if not (or .Values.stopped (include "quorate.isRestoring" .)) }}
    {{- $doubt := printf "The restore into the directory %s is not known to be finished, so the members could bootstrap an empty cluster. Finish the restore first, with restore.enabled=true." $folder }}
    {{- with $withData }}
      {{- $doubt = printf "%s To give it up, upgrade with --set stopped=true, and then with --set stopped=false,restore.enabled=false --set-string storage.folder=%s." $doubt . }}
    {{- end }}
    {{- $doubts = list $doubt }}
  {{- end }}
{{- else if and $kept (ne $folder $kept) (has $folder (append $folders "data")) }}
  {{- /* A forgotten --reuse-values brings the default, also to a release that has no record of it. */}}
  {{- $doubts = list (printf "This upgrade changes storage.folder from %s back to %s, which has older data or none. To keep the data, add --set-string storage.folder=%s." $kept $folder $kept) }}
{{- end }}
{{- toJson $doubts }}
{{- end }}

{{/* The certificates and checks that this upgrade would take away. A change from one Secret of the operator to another is no default. */}}
{{- define "quorate.tlsDoubts" -}}
{{- $pod := include "quorate.presentPod" . | fromJson }}
{{- $mounted := dict }}
{{- range $pod.volumes }}{{ $_ := set $mounted .name (dig "secret" "secretName" "" .) }}{{ end }}

{{- $losses := list }}
{{- range $volume, $setting := dict "tls" "tls" "peer-tls" "peerTls" }}
  {{- $values := get $.Values $setting }}
  {{- $isOn := or (eq $volume "peer-tls") $values.enabled }}
  {{- $name := printf "%s-%s" (include "quorate.name" $) $volume }}
  {{- $metadata := (lookup "v1" "Secret" $.Release.Namespace $name).metadata | default dict }}
  {{- $isOurs := and (eq $.Release.Name (dig "annotations" "meta.helm.sh/release-name" "" $metadata)) (eq "quorate" (dig "labels" "app.kubernetes.io/name" "" $metadata)) }}
  {{- $isKept := eq "keep" (dig "annotations" "helm.sh/resource-policy" "" $metadata) }}
  {{- $present := get $mounted $volume }}
  {{- if and $present (not $isOn) }}
    {{- $losses = append $losses "turns TLS off" }}
  {{- else if and $present (ne $present $name) (not $values.secretName) }}
    {{- $losses = append $losses (printf "replaces %s.secretName=%s with a certificate of the chart" $setting $present) }}
  {{- end }}
  {{- if and $isOurs (not $isKept) (or (not $isOn) $values.secretName) }}
    {{- $losses = append $losses (printf "deletes the Secret %s with the CA that the %s trust" $name (eq $volume "tls" | ternary "clients" "members")) }}
  {{- end }}
{{- end }}

{{- $wasRequired := has "--client-cert-auth" ((dig "containers" (list dict) $pod | first).args | default list) }}
{{- if and $wasRequired (not .Values.tls.requireClientCertificates) (not (has "--client-cert-auth" (.Values.extraArgs | default list))) }}
  {{- $losses = append $losses "stops requiring client certificates" }}
{{- end }}
{{- $doubt := printf "This upgrade %s. To keep what runs, add --reuse-values or correct your values." (join ", and " $losses) }}
{{- empty $losses | ternary list (list $doubt) | toJson }}
{{- end }}

{{/* The settings of a failed upgrade that this one would take back, with the values that they have now. */}}
{{- define "quorate.undone" -}}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- $undone := list }}
{{- if and $applied.hasFailed (not $applied.isFirst) }}
  {{- $settings := include "quorate.settings" . | fromJson }}
  {{- /* The way back from an image that does not start must stay open. */}}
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

{{/* Refuses what old values would do, and names all of it at once. The confirmation has a revision, so reusing it orders nothing. */}}
{{- define "quorate.guardOldValues" -}}
{{- $applied := include "quorate.applied" . | fromJson }}
{{- $doubts := list }}

{{- with include "quorate.undone" . | fromJsonArray }}
  {{- $doubts = append $doubts (printf "Revision %d has failed, so --reuse-values does not have its values, but they are in effect. This upgrade would undo some. To keep them, set them again: %s." (int $applied.revision) (join ", " .)) }}
{{- end }}

{{- $doubts = concat $doubts (include "quorate.folderDoubts" . | fromJsonArray) (include "quorate.tlsDoubts" . | fromJsonArray) }}

{{- $returned := list }}
{{- range (include "quorate.members" . | fromJson).leaving }}
  {{- if has . ($applied.removeMembers | default list) }}{{ $returned = append $returned . }}{{ end }}
{{- end }}
{{- with $returned }}
  {{- $doubts = append $doubts (printf "This upgrade would remove %s, but removeMembers is from an earlier upgrade, and the StatefulSet has grown since. To keep them, raise replicas or readReplicas.count, and add --set removeMembers= ." (join ", " .)) }}
{{- end }}


{{- if and $doubts (ne (int .Values.confirmRevision) (int .Release.Revision)) }}
{{- fail (printf "%s If you want this upgrade as it is, add --set confirmRevision=%d" (join " " $doubts) (int .Release.Revision)) }}
{{- end }}
{{- end }}
