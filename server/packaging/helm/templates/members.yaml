{{- if not .Values.restore.url }}
{{- $name := include "quorate.name" . }}
{{- $domain := include "quorate.domain" . }}
{{- $client := include "quorate.clientScheme" . }}
{{- $peer := include "quorate.peerScheme" . }}
{{- $secrets := dict "client-tls" .Values.tls.clientSecret "peer-tls" .Values.tls.peerSecret "archive" .Values.archive.keySecret }}
# The list is not in the pods' template, so that scaling restarts no member.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $name }}-members
data:
  ETCD_INITIAL_CLUSTER: {{ include "quorate.initialCluster" . | quote }}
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
      spec: {{- include "quorate.claim" . | nindent 8 }}
  template:
    metadata:
      labels: {{- include "quorate.labels" . | nindent 8 }}
    spec:
      {{- include "quorate.pod" . | nindent 6 }}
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
            - { name: ETCD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
            - { name: ETCD_DATA_DIR, value: /var/lib/etcd/data }
            - { name: ETCD_AUTO_MEMBERSHIP, value: "true" }
            - { name: ETCD_LISTEN_CLIENT_URLS, value: "{{ $client }}://0.0.0.0:2379" }
            - { name: ETCD_LISTEN_PEER_URLS, value: "{{ $peer }}://0.0.0.0:2380" }
            - { name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381" }
            - { name: ETCD_ADVERTISE_CLIENT_URLS, value: "{{ $client }}://$(ETCD_NAME).{{ $domain }}:2379" }
            - { name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "{{ $peer }}://$(ETCD_NAME).{{ $domain }}:2380" }
            {{- if .Values.tls.clientSecret }}
            - { name: ETCD_CERT_FILE, value: /run/etcd/client-tls/tls.crt }
            - { name: ETCD_KEY_FILE, value: /run/etcd/client-tls/tls.key }
            - { name: ETCD_TRUSTED_CA_FILE, value: /run/etcd/client-tls/ca.crt }
            - { name: ETCD_CLIENT_CERT_AUTH, value: "true" }
            {{- end }}
            {{- if .Values.tls.peerSecret }}
            - { name: ETCD_PEER_CERT_FILE, value: /run/etcd/peer-tls/tls.crt }
            - { name: ETCD_PEER_KEY_FILE, value: /run/etcd/peer-tls/tls.key }
            - { name: ETCD_PEER_TRUSTED_CA_FILE, value: /run/etcd/peer-tls/ca.crt }
            - { name: ETCD_PEER_CLIENT_CERT_AUTH, value: "true" }
            # DNS learns the new address of a pod late. The peers' own CA already keeps others out.
            - { name: ETCD_PEER_SKIP_CLIENT_SAN_VERIFICATION, value: "true" }
            {{- end }}
            {{- with .Values.archive.url }}
            - { name: ETCD_ARCHIVE, value: {{ quote . }} }
            {{- if $.Values.archive.keySecret }}
            - { name: ETCD_ARCHIVE_KEY_FILE, value: /run/etcd/archive/archive.keys }
            {{- end }}
            {{- end }}
            {{- range $variable, $value := .Values.env }}
            - { name: {{ quote $variable }}, value: {{ quote $value }} }
            {{- end }}
          # A start may wait for the other members, or convert a large database.
          startupProbe: { httpGet: { path: /livez, port: metrics }, periodSeconds: 2, failureThreshold: 3600 }
          livenessProbe: { httpGet: { path: /livez, port: metrics }, timeoutSeconds: 15, failureThreshold: 8 }
          readinessProbe: { httpGet: { path: /readyz, port: metrics }, periodSeconds: 2, timeoutSeconds: 15 }
          volumeMounts:
            - { name: data, mountPath: /var/lib/etcd }
            {{- include "quorate.secretMounts" $secrets | indent 12 }}
            {{- range .Values.volumeMounts }}
            - {{ toJson . }}
            {{- end }}
      volumes:
        {{- include "quorate.secretVolumes" $secrets | indent 8 }}
        {{- range .Values.volumes }}
        - {{ toJson . }}
        {{- end }}
{{- if gt (int .Values.replicas) 2 }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ $name }}
spec:
  maxUnavailable: 1
  selector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
{{- end }}
{{- end }}
