{{- include "quorate.checks" . }}
{{- $name := include "quorate.name" . }}
{{- $secrets := dict "client-tls" .Values.tls.clientSecret "peer-tls" .Values.tls.peerSecret "root" .Values.auth.secret "archive" .Values.archive.keySecret }}
{{- /* `--reuse-values` keeps the defaults of the installed chart, so newer values may be missing. */}}
{{- $account := (.Values.serviceAccount).name }}
{{- if (.Values.serviceAccount).create }}
{{- $account = $account | default $name }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ quote $account }}
  annotations: {{ toJson (.Values.serviceAccount).annotations }}
---
{{- end }}
# Another name would start an empty cluster on new volumes. Argo CD and `helm template` cannot look for the old ones, so
# Kubernetes refuses the change here. Argo CD then ends the sync before it creates or prunes a StatefulSet. If another tool goes on,
# the new pods wait for their key in this object.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ .Release.Name }}-name-cannot-change
  annotations: { argocd.argoproj.io/sync-wave: "-1" }
immutable: true
data:
  {{ quote $name }}: the value `name` of this release
---
# These settings are not in the pods' template. So a change restarts no member, and reaches each pod at its next start. A
# rollout would stop at the first pod that is not ready.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
data:
  ETCD_INITIAL_CLUSTER: {{ include "quorate.initialCluster" . | quote }}
  {{- with include "quorate.restore" . }}
  ETCD_INITIAL_RESTORE: {{ quote . }}
  {{- end }}
  {{- with .Values.survivor }}
  ETCD_SURVIVOR: {{ quote . }}
  {{- end }}
  {{- if include "quorate.claims" (dict "chart" . "from" .Values.replicas) }}
  # A volume without a pod may have the last copy of the data.
  ETCD_INITIAL_CLUSTER_STATE: existing
  {{- end }}
---
apiVersion: apps/v1
kind: StatefulSet
metadata:
  name: {{ $name }}
spec:
  replicas: {{ .Values.replicas }}
  serviceName: {{ $name }}-headless
  # No member is ready without the others.
  podManagementPolicy: Parallel
  # `kubectl scale --replicas=0` must not delete the data. A removed member sets its data aside when its pod comes back.
  persistentVolumeClaimRetentionPolicy: { whenScaled: Retain, whenDeleted: Retain }
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
  volumeClaimTemplates:
    - metadata: { name: data }
      spec:
        accessModes: [ReadWriteOnce]
        resources: { requests: { storage: {{ quote .Values.persistence.size }} } }
        {{- with .Values.persistence.storageClass }}
        storageClassName: {{ quote . }}
        {{- end }}
  template:
    metadata:
      labels: {{ toJson (merge (fromYaml (include "quorate.labels" .)) (.Values.podLabels | default dict)) }}
      annotations: {{ toJson (.Values.podAnnotations | default dict) }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
      {{- with $account }}
      serviceAccountName: {{ quote . }}
      {{- end }}
      topologySpreadConstraints:
        {{- range .Values.topologySpreadConstraints }}
        {{- $own := dict "matchLabels" (fromYaml (include "quorate.labels" $)) }}
        - {{ toJson (set (deepCopy .) "labelSelector" (.labelSelector | default $own)) }}
        {{- end }}
      {{- if .Values.affinity }}
      affinity: {{ toJson .Values.affinity }}
      {{- else }}
      affinity:
        podAntiAffinity:
          preferredDuringSchedulingIgnoredDuringExecution:
            - weight: 100
              podAffinityTerm:
                topologyKey: kubernetes.io/hostname
                labelSelector:
                  matchLabels: {{- include "quorate.labels" . | nindent 20 }}
      {{- end }}
      containers:
        - name: etcd
          {{- include "quorate.container" . | nindent 10 }}
          command: [/usr/local/bin/etcd]
          args:
            # With this flag, a member refuses the variable from `kubectl set env`, which would make a cluster of each pod.
            - --force-new-cluster=false
            # An older image refuses this flag. It would ignore a variable, and start an open or an empty cluster.
            {{- if .Values.auth.secret }}
            - {{ printf "--root-password-file=/run/etcd/root/%s" .Values.auth.key | quote }}
            {{- else if .Values.restore.url }}
            - --root-password-file=
            {{- end }}
          resources: {{ toJson .Values.resources }}
          ports:
            - { name: client, containerPort: 2379 }
            - { name: peer, containerPort: 2380 }
            - { name: metrics, containerPort: 2381 }
          envFrom:
            - configMapRef: { name: {{ $name }}-members }
            {{- with .Values.archive.credentialsSecret }}
            - secretRef: { name: {{ quote . }} }
            {{- end }}
          env:
            - { name: QUORATE_NAME_IS_UNCHANGED, valueFrom: { configMapKeyRef: { name: {{ .Release.Name }}-name-cannot-change, key: {{ quote $name }} } } }
            {{- range fromYamlArray (include "quorate.env" .) }}
            {{- if not (hasKey $.Values.env .name) }}
            - {{ toJson . }}
            {{- end }}
            {{- end }}
            {{- range $variable, $value := .Values.env }}
            - { name: {{ quote $variable }}, value: {{ quote $value }} }
            {{- end }}
          {{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version }}
          # The Service sends new connections to the pod until each node has learned of its end.
          lifecycle: { preStop: { sleep: { seconds: 3 } } }
          {{- end }}
          # A start may wait for the other members, or convert a large database.
          startupProbe: { httpGet: { path: /livez, port: metrics }, periodSeconds: 2, failureThreshold: 3600 }
          livenessProbe: { httpGet: { path: /livez, port: metrics }, timeoutSeconds: 15, failureThreshold: 8 }
          readinessProbe: { httpGet: { path: /readyz, port: metrics }, periodSeconds: 2, timeoutSeconds: 15 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            {{- $hasOwnTmp := false }}
            {{- range .Values.volumeMounts }}{{ $hasOwnTmp = or $hasOwnTmp (eq .mountPath "/var/tmp") }}{{ end }}
            {{- if not $hasOwnTmp }}
            # etcdutl reads archives here.
            - { name: etcdutl, mountPath: /var/tmp }
            {{- end }}
            {{- include "quorate.secretMounts" $secrets | indent 12 }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        - { name: etcdutl, emptyDir: {} }
        {{- include "quorate.secretVolumes" $secrets | indent 8 }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
---
# It exists for each size. Helm 3 cannot roll back to an object that a failed upgrade should have deleted.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  # A cluster of one or two cannot spare a member, so a limit would block each drain.
  maxUnavailable: {{ ternary 1 .Values.replicas (gt (int .Values.replicas) 2) }}
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
