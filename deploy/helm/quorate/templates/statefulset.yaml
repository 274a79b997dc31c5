{{- include "quorate.restoreIntegers" . }}
{{- $name := include "quorate.name" . }}
{{- $checksum := include "quorate.member" . | sha256sum }}
{{- $present := lookup "apps/v1" "StatefulSet" .Release.Namespace $name }}
{{- $count := empty .Values.stopped | ternary (include "quorate.isRestoring" . | empty | ternary (int .Values.replicas) 1) 0 }}
{{- $changes := ne $checksum (dig "metadata" "annotations" "quorate/pods" "" $present) }}
{{- $upgrade := dict "root" . "present" $present "changes" $changes "down" (include "quorate.podsDown" . | fromJsonArray) }}
{{- $keepsRunning := and $count ($present.spec).replicas }}
{{- /* The refusals that the operator cannot override come first. */}}
{{- if $present }}{{ include "quorate.guardVolumes" $upgrade }}{{ end }}
{{- if $keepsRunning }}{{ include "quorate.guardData" $upgrade }}{{ end }}
{{- $quorumDoubt := "" }}
{{- if $keepsRunning }}{{ $quorumDoubt = include "quorate.guardQuorum" $upgrade }}{{ end }}
{{- include "quorate.guardOldValues" (dict "root" . "doubts" (list $quorumDoubt | compact)) }}
{{- if $keepsRunning }}{{ include "quorate.restartHook" $upgrade }}{{ end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
  labels: {{- include "quorate.labels" . | nindent 4 }}
  annotations:
    quorate/applied: {{ include "quorate.record" . | quote }}
    quorate/pods: {{ quote $checksum }}
    quorate/restoring: {{ include "quorate.isRestoring" . | quote }}
spec:
  replicas: {{ $count }}
{{- include "quorate.voters" . }}

{{- define "quorate.voters" }}
  serviceName: {{ include "quorate.name" . }}-peers
  # The first members must start together. Updates still go pod by pod, and wait until each is ready.
  podManagementPolicy: Parallel
  minReadySeconds: {{ .Values.minReadySeconds | default 30 }}
  selector:
    matchLabels: {{- include "quorate.selector" . | nindent 6 }}
  template:
{{- include "quorate.member" . }}
{{- include "quorate.claims" . }}
{{- end }}

{{- /*
Kubernetes replaces the next pod only when the last one is ready, which takes a quorum. So a correction cannot reach a cluster in
which no pod is ready, as after an installation with a wrong image. Helm has only one way to replace all pods at once: it deletes
the object that has the name of a hook. It then deletes the hook, too, and the upgrade creates the StatefulSet again. The volume
claims stay, unless someone has told Kubernetes to delete them with the StatefulSet.
*/}}
{{- define "quorate.restartHook" }}
{{- $podCount := int (.present.status).replicas }}
{{- $isOutdated := or .changes (lt (int (.present.status).updatedReplicas) $podCount) }}
{{- $keepsClaims := ne "Delete" (dig "spec" "persistentVolumeClaimRetentionPolicy" "whenDeleted" "" .present) }}
{{- if and $podCount $isOutdated $keepsClaims (eq (len .down) (int .present.spec.replicas)) }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ include "quorate.name" .root }}
  labels: {{- include "quorate.labels" .root | nindent 4 }}
  annotations:
    helm.sh/hook: pre-upgrade
    helm.sh/hook-weight: "1"
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded,hook-failed
spec:
  replicas: 0
{{- include "quorate.voters" .root }}
{{- end }}
{{- end }}

{{- define "quorate.claims" }}
  # Volumes outlive their pods, also after scaling down: `kubectl scale --replicas=0` must not delete the data.
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        {{- with .Values.storage.className }}
        storageClassName: {{ quote . }}
        {{- end }}
        resources:
          requests:
            storage: {{ .Values.storage.size }}
{{- end }}

{{- define "quorate.member" }}
{{- $name := include "quorate.name" . }}
{{- $host := printf "$(POD_NAME).%s" (include "quorate.domain" .) }}
{{- $scheme := include "quorate.scheme" . }}
{{- $passwords := include "quorate.passwords" . }}
    metadata:
      labels: {{- include "quorate.selector" . | nindent 8 }}
      annotations: {{ toJson .Values.podAnnotations }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- with .Values.priorityClassName }}
      priorityClassName: {{ quote . }}
      {{- end }}
      affinity:
        podAntiAffinity:
          {{- if .Values.oneMemberPerNode }}
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels: {{- include "quorate.selector" . | nindent 18 }}
          {{- end }}
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels: {{- include "quorate.selector" . | nindent 20 }}
      containers:
        - name: quorate
          {{- include "quorate.container" . | nindent 10 }}
          command: [quorate, server]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/data/{{ include "quorate.folder" . }}
            - --listen-client-urls={{ $scheme }}://0.0.0.0:2379
            - --advertise-client-urls={{ $scheme }}://{{ $host }}:2379
            - --listen-peer-urls=https://0.0.0.0:2380
            - --initial-advertise-peer-urls=https://{{ $host }}:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - --initial-cluster=$(INITIAL_CLUSTER)
            - --initial-cluster-state=auto
            {{- if .isReplica }}
            - --quorate-replica
            {{- end }}
            # The peer certificate protects the cluster, so the token can be predictable. A new installation then recognizes its backup.
            - --initial-cluster-token={{ .Release.Namespace }}/{{ $name }}
            - --peer-cert-file=/etc/quorate/peer-tls/tls.crt
            - --peer-key-file=/etc/quorate/peer-tls/tls.key
            - --peer-trusted-ca-file=/etc/quorate/peer-tls/ca.crt
            - --peer-client-cert-auth
            # All pods share one certificate. Its name keeps out clients whose certificates come from the same CA.
            - --peer-cert-allowed-hostname={{ $name }}-0.{{ include "quorate.domain" . }}
            # A new pod's address has no DNS name yet when it first connects.
            - --peer-skip-client-san-verification
            - --quota-backend-bytes={{ int64 .Values.quotaBytes }}
            - --auto-compaction-retention={{ .Values.compactionRetention }}
            {{- if .Values.tls.enabled }}
            - --cert-file=/etc/quorate/tls/tls.crt
            - --key-file=/etc/quorate/tls/tls.key
            {{- end }}
            {{- if .Values.tls.requireClientCertificates }}
            - --trusted-ca-file=/etc/quorate/tls/ca.crt
            - --client-cert-auth
            {{- end }}
            {{- with .Values.backup.url }}
            - {{ printf "--quorate-backup-to=%v" . | quote }}
            {{- end }}
            {{- if .Values.backup.keySecret }}
            - --quorate-backup-key-file=/etc/quorate/backup/key
            {{- end }}
            {{- range .Values.extraArgs }}
            - {{ quote . }}
            {{- end }}
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef: {fieldPath: metadata.name}
            - name: INITIAL_CLUSTER
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: initial-cluster}
            # An image of an earlier release ignores these variables, but would refuse the flags.
            - name: ETCD_QUORATE_INITIAL_REPLICAS
              valueFrom:
                configMapKeyRef: {name: {{ $name }}, key: initial-replicas}
            {{- if $passwords }}
            - {name: ETCD_QUORATE_USERS_FILE, value: /etc/quorate/users/users.json}
            {{- end }}
            # For `kubectl exec POD -- quorate recover`.
            - name: QUORATE_RECOVER_FLAGS
              value: >-
                --name=$(POD_NAME) --initial-advertise-peer-urls=https://{{ $host }}:2380 --initial-cluster=$(INITIAL_CLUSTER)
                --listen-peer-urls=https://0.0.0.0:2380 --peer-trusted-ca-file=/etc/quorate/peer-tls/ca.crt
                --peer-cert-file=/etc/quorate/peer-tls/tls.crt --peer-key-file=/etc/quorate/peer-tls/tls.key
            # For `kubectl exec POD -- quorate ctl`.
            - {name: ETCDCTL_ENDPOINTS, value: "{{ $scheme }}://{{ $host }}:2379"}
            {{- if .Values.tls.enabled }}
            - {name: ETCDCTL_CACERT, value: /etc/quorate/tls/ca.crt}
            {{- end }}
            {{- if .Values.tls.requireClientCertificates }}
            - {name: ETCDCTL_CERT, value: /etc/quorate/tls/tls.crt}
            - {name: ETCDCTL_KEY, value: /etc/quorate/tls/tls.key}
            {{- end }}
          {{- with .Values.backup.credentialsSecret }}
          envFrom:
            - secretRef: {name: {{ quote . }}}
          {{- end }}
          ports:
            - {name: client, containerPort: 2379}
            - {name: peer, containerPort: 2380}
            - {name: metrics, containerPort: 2381}
          # A member that waits for its cluster, repairs its data or has no quorum is alive: a restart would not help it.
          startupProbe:
            {{- if $passwords }}
            # A rollout must not pass a member that cannot enable authentication. For an image of an earlier release, the probe enables it.
            # The probe waits for DNS and the quorum, because each failure is logged as a warning.
            exec:
              command: [quorate, ctl, auth, apply, --unless-enabled, /etc/quorate/users/users.json, --dial-timeout=1m, --command-timeout=1m]
            periodSeconds: 5
            timeoutSeconds: 120
            failureThreshold: 1000000
            {{- else }}
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 5
            failureThreshold: 60
            {{- end }}
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          resources: {{ toJson .Values.resources }}
          volumeMounts:
            - {name: data, mountPath: /data}
            # `quorate backup verify` restores into a temporary directory.
            - {name: temporary, mountPath: /tmp}
            - {name: peer-tls, mountPath: /etc/quorate/peer-tls, readOnly: true}
            {{- if .Values.tls.enabled }}
            - {name: tls, mountPath: /etc/quorate/tls, readOnly: true}
            {{- end }}
            {{- if .Values.backup.keySecret }}
            - {name: backup, mountPath: /etc/quorate/backup, readOnly: true}
            {{- end }}
            {{- if $passwords }}
            - {name: users, mountPath: /etc/quorate/users, readOnly: true}
            - {name: passwords, mountPath: /etc/quorate/passwords, readOnly: true}
            {{- end }}
        {{- if and (include "quorate.isRestoring" .) (not .isReplica) }}
        # `kubectl cp` needs tar, which the member's image lacks.
        - name: files
          {{- $files := dict "image" (.Values.restore.image | default "docker.io/library/busybox:1.37" | toString) }}
          {{- include "quorate.container" . | fromYaml | merge $files | toYaml | nindent 10 }}
          command: [sh, -c, "trap exit TERM; sleep 2147483647 & wait"]
          resources: {{ include "quorate.jobResources" . }}
          volumeMounts:
            - {name: temporary, mountPath: /tmp}
        {{- end }}
      volumes:
        - {name: temporary, emptyDir: {}}
        {{- if $passwords }}
        - {name: users, configMap: {name: {{ $name }}}}
        - {name: passwords, secret: {secretName: {{ quote $passwords }}}}
        {{- end }}
        - {name: peer-tls, secret: {secretName: {{ .Values.peerTls.secretName | default (printf "%s-peer-tls" $name) | quote }}}}
        {{- if .Values.tls.enabled }}
        - {name: tls, secret: {secretName: {{ include "quorate.tlsSecret" . | quote }}}}
        {{- end }}
        {{- with .Values.backup.keySecret }}
        - {name: backup, secret: {secretName: {{ quote . }}}}
        {{- end }}
{{- end }}
