{{/* Which directory in the volumes holds the data, and the guard against starting the members in another one. */}}

{{/* The ConfigMap that lists the data directories. It outlives the release, but a new installation ignores it if the volumes are gone. */}}
{{- define "quorate.folderRecord" -}}
{{- $record := lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-data-directories" (include "quorate.name" .)) }}
{{- if and $record .Release.IsInstall (not (include "quorate.hasVolumes" .)) }}{{ $record = dict }}{{ end }}
{{- toJson $record }}
{{- end }}

{{/* Is not empty if a volume claim of a voter or a read replica exists. */}}
{{- define "quorate.hasVolumes" -}}
{{- $claims := list (print "data-" (include "quorate.name" .)) (print "data-" (include "quorate.replicaName" .)) }}
{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
  {{- if has (regexReplaceAll "-[0-9]+$" .metadata.name "") $claims }}true{{ end }}
{{- end }}
{{- end }}

{{/*
The directories in which the cluster has run before this upgrade. The last one holds the current data. A directory that was only
named while the pods were stopped does not count, and that of a restore counts once its pod is ready.
*/}}
{{- define "quorate.folders" -}}
{{- $record := include "quorate.folderRecord" . | fromJson }}
{{- $folders := dig "data" "folders" "[]" $record | fromJsonArray }}
{{- $set := lookup "apps/v1" "StatefulSet" .Release.Namespace (include "quorate.name" .) }}
{{- range dig "spec" "template" "spec" "containers" list $set }}
  {{- range $argument := .args }}
    {{- $folder := trimPrefix "--data-dir=/data/" $argument }}
    {{- if ne $folder $argument }}
      {{- /* A release of chart 0.4.0 has no record. */}}
      {{- $hasRun := or (not $record) (and $set.spec.replicas (not (dig "metadata" "annotations" "quorate/restoring" "" $set))) }}
      {{- if not $hasRun }}
        {{- range include "quorate.readyContainers" $ | fromJsonArray }}
          {{- if has $argument .args }}{{ $hasRun = true }}{{ end }}
        {{- end }}
      {{- end }}
      {{- if $hasRun }}{{ $folders = append (without $folders $folder) $folder }}{{ end }}
    {{- end }}
  {{- end }}
{{- end }}
{{- toJson $folders }}
{{- end }}

{{/* The same list after this upgrade. A new release may have been given volumes with data, so its directory counts at once. */}}
{{- define "quorate.nextFolders" -}}
{{- $folders := include "quorate.folders" . | fromJsonArray }}
{{- $isNew := not (or $folders (include "quorate.folderRecord" . | fromJson)) }}
{{- if and (not (include "quorate.isRestoring" .)) (or $isNew (not .Values.stopped)) }}
  {{- $folder := include "quorate.folder" . }}
  {{- $folders = append (without $folders $folder) $folder }}
{{- end }}
{{- toJson $folders }}
{{- end }}

{{/* The data directory. Chart 0.4.0 may have named it after a float, such as 2.0261231e+07, and then the data is there. */}}
{{- define "quorate.folder" -}}
{{- $wanted := .Values.storage.folder }}
{{- if kindIs "int64" $wanted }}
  {{- $float := float64 $wanted | toString }}
  {{- if eq $float (include "quorate.folders" . | fromJsonArray | last | toString) }}{{ $wanted = $float }}{{ end }}
{{- end }}
{{- if not (kindIs "invalid" $wanted) }}{{ $wanted }}{{ end }}
{{- end }}

{{/* The reasons not to start the members in this upgrade's directory, if it is not the one with the current data. */}}
{{- define "quorate.folderDoubts" -}}
{{- $folder := include "quorate.folder" . }}
{{- $folders := include "quorate.folders" . | fromJsonArray }}
{{- $isRestoring := include "quorate.isRestoring" . }}
{{- $doubts := list }}

{{- if .Values.stopped }}
  {{- /* No member starts, and the upgrade that starts them is checked. */}}
{{- else if not $folders }}
  {{- if and (include "quorate.folderRecord" . | fromJson) (not $isRestoring) }}
    {{- $doubts = list "The restore is not known to be finished, so the members could bootstrap an empty cluster. Finish the restore first, with restore.enabled=true." }}
  {{- else if and (ne $folder "data") (not $isRestoring) (include "quorate.isOnlyRendered" .) }}
    {{- $doubts = list (printf "A rendering cannot see whether the members last ran in storage.folder %q. If their data is in another directory, they could bootstrap an empty cluster." $folder) }}
  {{- end }}
{{- else if ne $folder (last $folders) }}
  {{- $change := printf "This upgrade changes storage.folder from %q, where the members last ran, to %q." (last $folders) $folder }}
  {{- $advice := printf "Add --set restore.enabled=false --set-string storage.folder=%s to keep the members' data." (last $folders) }}

  {{- /* The default directory may be older than the record. */}}
  {{- if has $folder (append $folders "data") }}
    {{- $doubts = list (printf "%s That directory has older data or none. %s" $change $advice) }}
  {{- else if not $isRestoring }}
    {{- $doubts = list (printf "%s No member is known to have served from that directory, so the members could bootstrap an empty cluster. %s" $change $advice) }}
  {{- end }}
{{- end }}
{{- toJson $doubts }}
{{- end }}
