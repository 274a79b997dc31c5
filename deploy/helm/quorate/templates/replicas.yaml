{{- include "quorate.restoreIntegers" . }}
{{- $count := int (include "quorate.replicaCount" .) }}
{{- if $count }}
{{- $name := include "quorate.name" . }}
{{- /* The templates of the voters render a replica from this context. */}}
{{- $values := deepCopy .Values }}
{{- range $setting, $value := pick .Values.readReplicas "resources" "nodeSelector" "tolerations" }}
{{- if $value }}{{ $_ := set $values $setting $value }}{{ end }}
{{- end }}
{{- $replica := dict "Values" $values "Release" .Release "Chart" .Chart "Capabilities" .Capabilities "isReplica" true }}
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.replicaName" . }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  # Replicas have names in the voters' domain, so the same certificates are valid for them.
  serviceName: {{ $name }}-peers
  replicas: {{ if or .Values.stopped (include "quorate.isRestoring" .) }}0{{ else }}{{ $count }}{{ end }}
  # A replica that is not ready must not keep the others from starting.
  podManagementPolicy: Parallel
  minReadySeconds: 5
  selector:
    matchLabels: {{- include "quorate.selector" $replica | nindent 6 }}
  template:
{{- include "quorate.member" $replica }}
{{- include "quorate.claims" $replica }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-replicas
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  selector: {{- include "quorate.selector" $replica | nindent 4 }}
  ports:
    - {name: client, port: 2379, targetPort: client}
{{- if .Values.disruptionBudget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}-replicas
  labels: {{- include "quorate.labels" . | nindent 4 }}
spec:
  maxUnavailable: 1
  # A replica that is not ready has no clients and no vote, so it need not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "quorate.selector" $replica | nindent 6 }}
{{- end }}
{{- end }}
