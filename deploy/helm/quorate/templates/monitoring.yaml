{{- include "quorate.restoreIntegers" . }}
{{- if .Values.monitoring.enabled }}
{{- $name := include "quorate.name" . }}
{{- $job := printf "quorate/%s/%s" .Release.Namespace $name }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ $name }}
  labels: {{ merge (include "quorate.labels" . | fromYaml) .Values.monitoring.labels | toJson }}
spec:
  selector:
    matchLabels: {{- include "quorate.allMembers" . | nindent 6 }}
  podMetricsEndpoints:
    - port: metrics
      relabelings:
        # The rules and the dashboard tell clusters apart by their job, and members by their instance.
        - {targetLabel: job, replacement: {{ $job }}}
        - {targetLabel: instance, sourceLabels: [__meta_kubernetes_pod_name]}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ $name }}
  labels: {{ merge (include "quorate.labels" . | fromYaml) .Values.monitoring.labels | toJson }}
spec:
  {{- /* Each release alerts for its own members only. */}}
  {{- .Files.Get "files/rules.yaml" | replace "job=~\"quorate.*\"" (printf "job=%q" $job) | nindent 2 }}
{{- end }}
