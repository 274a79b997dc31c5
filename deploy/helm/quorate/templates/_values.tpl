{{/* Normalizes the values, so that they can be compared from one upgrade to the next. */}}

{{/* The chart's own settings. The other values belong to a parent chart, or hold YAML anchors. */}}
{{- define "quorate.settingNames" -}}
{{- $names := list }}
{{- range $name, $_ := .Values }}
  {{- if not (regexMatch "^(global$|enabled$|x-|[._])" $name) }}{{ $names = append $names $name }}{{ end }}
{{- end }}
{{- toJson $names }}
{{- end }}

{{/*
Converts the whole numbers in .Values to integers, and prints nothing. Every template starts with it, because Helm reads the numbers
of a values file and of --reuse-values as floats, and prints 20261231 as 2.0261231e+07.
*/}}
{{- define "quorate.restoreIntegers" -}}
{{- range include "quorate.settingNames" . | fromJsonArray }}
  {{- include "quorate.restoreIntegersAt" (dict "parent" $.Values "key" . "path" .) }}
{{- end }}
{{- end }}

{{/* Converts one entry of a map. Takes parent, key and the entry's path. */}}
{{- define "quorate.restoreIntegersAt" -}}
{{- $value := index .parent .key }}
{{- if kindIs "map" $value }}
  {{- range $key, $_ := $value }}
    {{- include "quorate.restoreIntegersAt" (dict "parent" $value "key" $key "path" (print $.path "." $key)) }}
  {{- end }}
{{- else if kindIs "slice" $value }}
  {{- $items := list }}
  {{- range $value }}
    {{- $holder := dict "item" . }}
    {{- include "quorate.restoreIntegersAt" (dict "parent" $holder "key" "item" "path" $.path) }}
    {{- $items = append $items $holder.item }}
  {{- end }}
  {{- $_ := set .parent .key $items }}
{{- else if or (kindIs "float64" $value) (kindIs "int64" $value) }}
  {{- /* From 2^53 on, a float loses the last digits. */}}
  {{- if ge (float64 $value) 9007199254740992.0 }}
  {{- fail (printf "%s has more digits than Helm can keep in a number. Pass it as a string, in quotes or with --set-string" .path) }}
  {{- end }}
  {{- if eq (float64 $value) (floor $value) }}{{ $_ := set .parent .key (int64 $value) }}{{ end }}
{{- end }}
{{- end }}

{{/* The text of each setting that is not empty, by a path such as backup.url. It omits the values that apply to one upgrade. */}}
{{- define "quorate.settings" -}}
{{- $settings := dict }}
{{- range without (include "quorate.settingNames" . | fromJsonArray) "confirmRevision" "removeMembers" "restartWithoutSpare" }}
  {{- include "quorate.flatten" (dict "into" $settings "path" . "value" (index $.Values .)) }}
{{- end }}
{{- toJson $settings }}
{{- end }}

{{/* Adds a value to a map of paths. Takes into, path and value. */}}
{{- define "quorate.flatten" -}}
{{- if kindIs "map" .value }}
  {{- range $key, $value := .value }}
    {{- include "quorate.flatten" (dict "into" $.into "path" (print $.path "." $key) "value" $value) }}
  {{- end }}
{{- else if .value }}
  {{- $_ := set .into .path (kindIs "slice" .value | ternary (toJson .value) (toString .value)) }}
{{- end }}
{{- end }}
