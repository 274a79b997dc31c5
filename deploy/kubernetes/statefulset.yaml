# A Quorate cluster of three members. You can apply it to any namespace. Its pods start once the Secret with the cluster token exists:
#   kubectl create secret generic quorate-token --namespace NAMESPACE --from-literal=token="$(openssl rand -hex 32)"
#   kubectl apply --namespace NAMESPACE -f statefulset.yaml
#
# Clients in the cluster use http://quorate.NAMESPACE.svc:2379.
#
# `quorate:0.9.0` is a placeholder: replace it with the image that you built or mirrored. The image must have the
# program `quorate` on its PATH.
#
# The token keeps other pods from joining. But traffic is not encrypted here, any pod that can reach the client port can read and
# write, and any pod that can reach the peer port can pose as an existing member. To enable TLS:
#   1. Generate a certificate for each pod:
#      certificates/make.sh pki quorate-0=quorate-0.quorate-peers.NAMESPACE.svc,quorate.NAMESPACE.svc ...
#   2. Mount the files from a Secret, and pass them with the flags that docs/security.md lists. Also set
#      --peer-cert-allowed-cn=quorate-0,quorate-1,quorate-2, so that no client's certificate counts as a member's.
#   3. Change the URLs of ports 2379 and 2380 to `https`. The probes need no certificate: they use port 2381.
#
# The members are fixed by `--initial-cluster`: do not change `replicas` alone. A member that has lost its volume
# rejoins automatically. A member that you have removed does not: to bring it back, delete its volume claim and its pod, and run
#   kubectl exec quorate-0 -- quorate ctl member allow quorate-2
# The chart in ../helm sets up TLS and passwords for you, and can scale the cluster.
apiVersion: v1
kind: Service
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: client
      port: 2379
      targetPort: client
---
# Gives each pod its own DNS name. Members must find each other before they are ready.
apiVersion: v1
kind: Service
metadata:
  name: quorate-peers
  labels:
    app.kubernetes.io/name: quorate
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: quorate
  ports:
    - name: client
      port: 2379
      targetPort: client
    - name: peer
      port: 2380
      targetPort: peer
    - name: metrics
      port: 2381
      targetPort: metrics
---
# Draining nodes evicts only one member at a time, so that the cluster keeps its quorum.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  maxUnavailable: 1
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: quorate
  labels:
    app.kubernetes.io/name: quorate
spec:
  serviceName: quorate-peers
  replicas: 3
  # A member is ready only when there is a quorum, so the first members must start together.
  podManagementPolicy: Parallel
  selector:
    matchLabels:
      app.kubernetes.io/name: quorate
  template:
    metadata:
      labels:
        app.kubernetes.io/name: quorate
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      securityContext:
        runAsNonRoot: true
        runAsUser: 10001
        runAsGroup: 10001
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        seccompProfile:
          type: RuntimeDefault
      affinity:
        podAntiAffinity:
          # Each member runs on its own node, so that a node failure affects only one member.
          requiredDuringSchedulingIgnoredDuringExecution:
            - topologyKey: kubernetes.io/hostname
              labelSelector:
                matchLabels:
                  app.kubernetes.io/name: quorate
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: topology.kubernetes.io/zone
                labelSelector:
                  matchLabels:
                    app.kubernetes.io/name: quorate
      containers:
        - name: quorate
          image: quorate:0.9.0
          command: [quorate, server]
          args:
            - --name=$(POD_NAME)
            - --data-dir=/var/lib/quorate/data
            - --listen-client-urls=http://0.0.0.0:2379
            - --advertise-client-urls=http://$(POD_NAME).quorate-peers.$(POD_NAMESPACE).svc:2379
            - --listen-peer-urls=http://0.0.0.0:2380
            - --initial-advertise-peer-urls=http://$(POD_NAME).quorate-peers.$(POD_NAMESPACE).svc:2380
            - --listen-metrics-urls=http://0.0.0.0:2381
            - "--initial-cluster=\
              quorate-0=http://quorate-0.quorate-peers.$(POD_NAMESPACE).svc:2380,\
              quorate-1=http://quorate-1.quorate-peers.$(POD_NAMESPACE).svc:2380,\
              quorate-2=http://quorate-2.quorate-peers.$(POD_NAMESPACE).svc:2380"
            - --initial-cluster-state=auto
            - --quota-backend-bytes=2147483648
            - --auto-compaction-mode=periodic
            - --auto-compaction-retention=1h
          env:
            - name: POD_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
            - name: POD_NAMESPACE
              valueFrom:
                fieldRef:
                  fieldPath: metadata.namespace
            # With `auto`, any process that knows the token can join, and gets all data.
            - name: ETCD_INITIAL_CLUSTER_TOKEN
              valueFrom:
                secretKeyRef:
                  name: quorate-token
                  key: token
          ports:
            - name: client
              containerPort: 2379
            - name: peer
              containerPort: 2380
            - name: metrics
              containerPort: 2381
          # A member that repairs its data, or has no quorum, is not ready, but alive: a restart would not help it.
          startupProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 5
            failureThreshold: 60
          livenessProbe:
            httpGet:
              path: /livez
              port: metrics
            periodSeconds: 10
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            requests:
              cpu: 500m
              memory: 1Gi
            # The limit covers data up to the quota, and 2 GiB of requests and responses. There is no CPU limit,
            # because a throttled leader loses its leadership.
            limits:
              memory: 6Gi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: data
              mountPath: /var/lib/quorate
  volumeClaimTemplates:
    - metadata:
        name: data
      spec:
        accessModes: [ReadWriteOnce]
        resources:
          requests:
            storage: 10Gi
