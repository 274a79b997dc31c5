{{/* The names of Services and Jobs add up to 13 characters to this name, and that of a StatefulSet may have only 52. */}}
{{- define "quorate.name" -}}
{{ ternary .Release.Name (printf "%s-quorate" .Release.Name) (contains "quorate" .Release.Name) | trunc 50 | trimSuffix "-" }}
{{- end }}

{{/* The StatefulSet of the read replicas. */}}
{{- define "quorate.replicaName" -}}
{{ include "quorate.name" . | trunc 44 | trimSuffix "-" }}-replica
{{- end }}

{{/* With --reuse-values, a release may lack the whole setting. */}}
{{- define "quorate.replicaCount" -}}
{{ int (.Values.readReplicas).count }}
{{- end }}

{{/* Is not empty while only the first pod runs, and waits for a snapshot file. */}}
{{- define "quorate.isRestoring" -}}
{{ if (.Values.restore).enabled }}true{{ end }}
{{- end }}

{{/* Is not empty if the values ask for a cluster that serves. */}}
{{- define "quorate.isServing" -}}
{{ if not (or .Values.stopped (include "quorate.isRestoring" .)) }}true{{ end }}
{{- end }}

{{/* The DNS domain of the members' host names. */}}
{{- define "quorate.domain" -}}
{{ include "quorate.name" . }}-peers.{{ .Release.Namespace }}.svc
{{- end }}

{{- define "quorate.scheme" -}}
{{ if .Values.tls.enabled }}https{{ else }}http{{ end }}
{{- end }}

{{- define "quorate.image" -}}
{{ .Values.image.repository }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end }}

{{/* Is not empty for a release that lacks `member allow`, `member keep --remove-only` and --quorate-users-file. */}}
{{- define "quorate.hasOldImage" -}}
{{ if regexMatch `^0\.[4-7]\.\d+$` (toString .Values.image.tag) }}true{{ end }}
{{- end }}

{{/* Selects the voters, or the read replicas if the context has isReplica. */}}
{{- define "quorate.selector" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/component: {{ if .isReplica }}replica{{ else }}member{{ end }}
{{- end }}

{{/* Selects voters and read replicas. A label for just these two would restart the voters, so it also selects the pods of Jobs. */}}
{{- define "quorate.allMembers" -}}
{{- if int (include "quorate.replicaCount" .) -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- else -}}
{{ include "quorate.selector" . }}
{{- end }}
{{- end }}

{{- define "quorate.labels" -}}
app.kubernetes.io/name: quorate
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- end }}

{{- define "quorate.tlsSecret" -}}
{{ .Values.tls.secretName | default (printf "%s-tls" (include "quorate.name" .)) }}
{{- end }}

{{/*
The user and group of all pods. It is empty if the platform chooses them: OpenShift refuses a pod with an ID outside the range of its
namespace. A release that has an ID there keeps it, because its exemption may assign no group that can write the volumes.
*/}}
{{- define "quorate.userId" -}}
{{- if .Values.userId }}
  {{- if ne (toString .Values.userId) "platform" }}{{ .Values.userId }}{{ end }}
{{- else if .Capabilities.APIVersions.Has "security.openshift.io/v1" }}
  {{- with include "quorate.presentPod" . | fromJson | dig "securityContext" "runAsUser" 0 }}{{ int64 . }}{{ end }}
{{- else }}
  {{- 65532 }}
{{- end }}
{{- end }}

{{/* The pod settings that members and Jobs share. */}}
{{- define "quorate.pod" -}}
automountServiceAccountToken: false
enableServiceLinks: false
securityContext:
  runAsNonRoot: true
  {{- with include "quorate.userId" . }}
  runAsUser: {{ . }}
  runAsGroup: {{ . }}
  fsGroup: {{ . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
imagePullSecrets: {{ toJson .Values.image.pullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.serviceAccountName }}
serviceAccountName: {{ quote . }}
{{- end }}
{{- end }}

{{/* A ResourceQuota refuses a container that lacks one of the amounts that it counts. */}}
{{- define "quorate.jobResources" -}}
{{ .Values.jobResources | default dict | mergeOverwrite (fromYaml "{requests: {cpu: 100m, memory: 64Mi}, limits: {cpu: 500m, memory: 256Mi}}") | toJson }}
{{- end }}

{{- define "quorate.container" -}}
image: {{ include "quorate.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities:
    drop: [ALL]
{{- end }}

{{/* A Job that runs `quorate ctl` as root. Takes root, name, hook (which may be empty), args, and further fields for its spec. */}}
{{- define "quorate.job" -}}
{{- $values := .root.Values }}
{{- $name := include "quorate.name" .root }}
{{- $passwords := include "quorate.passwords" .root }}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ $name }}-{{ .name }}
  labels: {{- include "quorate.labels" .root | nindent 4 }}
  {{- if .hook }}
  annotations:
    helm.sh/hook: {{ .hook }}
    {{- if eq .name "shrink" }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
    helm.sh/hook-output-log-policy: hook-failed
    {{- else }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
    {{- end }}
  {{- end }}
spec:
  backoffLimit: {{ eq .hook "test" | ternary 0 6 }}
  {{- with .spec }}{{ toYaml . | nindent 2 }}{{ end }}
  template:
    metadata:
      labels: {{- include "quorate.labels" .root | nindent 8 }}
    spec:
      restartPolicy: Never
      {{- include "quorate.pod" .root | nindent 6 }}
      containers:
        - name: {{ .name }}
          {{- include "quorate.container" .root | nindent 10 }}
          command: [quorate, ctl]
          args: {{ toJson .args }}
          resources: {{ include "quorate.jobResources" .root }}
          env:
            - name: ETCDCTL_ENDPOINTS
              value: "
                {{- range $number := until (int $values.replicas) }}
                {{- if $number }},{{ end }}{{ include "quorate.scheme" $.root }}://{{ $name }}-{{ $number }}.{{ include "quorate.domain" $.root }}:2379
                {{- end }}"
            - {name: ETCDCTL_DIAL_TIMEOUT, value: 60s}
            - {name: ETCDCTL_COMMAND_TIMEOUT, value: 60s}
            {{- if $values.tls.enabled }}
            - {name: ETCDCTL_CACERT, value: /etc/quorate/tls/ca.crt}
            {{- end }}
            {{- if $values.tls.requireClientCertificates }}
            - {name: ETCDCTL_CERT, value: /etc/quorate/tls/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/quorate/tls/tls.key}
            {{- end }}
            {{- if $passwords }}
            - {name: ETCDCTL_USER, value: root}
            - name: ETCDCTL_PASSWORD
              valueFrom:
                secretKeyRef: {name: {{ quote $passwords }}, key: root}
            {{- end }}
          volumeMounts:
            {{- if $values.tls.enabled }}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
            {{- end }}
            {{- if eq .name "users" }}
            - {name: users, mountPath: /etc/quorate/users, readOnly: true}
            - {name: passwords, mountPath: /etc/quorate/passwords, readOnly: true}
            {{- end }}
      volumes:
        {{- if $values.tls.enabled }}
        - {name: tls, secret: {secretName: {{ include "quorate.tlsSecret" .root | quote }}}}
        {{- end }}
        {{- if eq .name "users" }}
        - {name: users, configMap: {name: {{ $name }}}}
        - {name: passwords, secret: {secretName: {{ quote $passwords }}}}
        {{- end }}
{{- end }}
