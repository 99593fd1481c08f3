{{/* The parts that the members and the Jobs share. */}}

{{- define "quorate.pod" -}}
automountServiceAccountToken: false
# A Service named etcd would set variables that begin with ETCD_.
enableServiceLinks: false
imagePullSecrets: {{ toJson .Values.imagePullSecrets }}
nodeSelector: {{ toJson .Values.nodeSelector }}
tolerations: {{ toJson .Values.tolerations }}
{{- with .Values.priorityClassName }}
priorityClassName: {{ quote . }}
{{- end }}
securityContext:
  runAsNonRoot: true
  {{- with .Values.user }}
  runAsUser: {{ int . }}
  runAsGroup: {{ int . }}
  fsGroup: {{ int . }}
  {{- end }}
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile: { type: RuntimeDefault }
{{- end }}

{{- define "quorate.container" -}}
image: {{ required "set the value `image`: no image of Quorate is published" .Values.image | quote }}
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  capabilities: { drop: [ALL] }
{{- end }}

{{/* Takes a map from the names of volumes to Secrets, which may be empty. */}}
{{- define "quorate.secretVolumes" -}}
{{- range $name, $secret := . }}{{ if $secret }}
- { name: {{ $name }}, secret: { secretName: {{ quote $secret }}, defaultMode: 288 } }
{{- end }}{{ end }}
{{- end }}

{{- define "quorate.secretMounts" -}}
{{- range $name, $secret := . }}{{ if $secret }}
- { name: {{ $name }}, mountPath: /run/etcd/{{ $name }}, readOnly: true }
{{- end }}{{ end }}
{{- end }}

{{/* The variables of etcdctl, without its endpoints. Takes `values`, and `isOptional`: the Secret may be missing. */}}
{{- define "quorate.etcdctlEnv" -}}
{{- if .values.tls.clientSecret }}
- { name: ETCDCTL_CACERT, value: /run/etcd/client-tls/ca.crt }
- { name: ETCDCTL_CERT, value: /run/etcd/client-tls/tls.crt }
- { name: ETCDCTL_KEY, value: /run/etcd/client-tls/tls.key }
{{- end }}
{{- with .values.auth.secret }}
- { name: ETCDCTL_USER, value: root }
- { name: ETCDCTL_PASSWORD, valueFrom: { secretKeyRef: { name: {{ quote . }}, key: {{ quote $.values.auth.key }}{{ if $.isOptional }}, optional: true{{ end }} } } }
{{- end }}
{{- end }}

{{/* A hook that removes surplus members. Takes `chart`, `name`, `hook`, `timeout`, and `isNeeded`: whether it
fails if it cannot ask the cluster. Its Secrets are optional: Helm and Argo CD create those of the same release only
after the hook. */}}
{{- define "quorate.keep" -}}
{{- $values := .chart.Values }}
{{- $secrets := dict "client-tls" $values.tls.clientSecret }}
{{- $flags := compact (list (print "--dial-timeout=" .timeout) (ternary "" "--best-effort" .isNeeded)) -}}
apiVersion: batch/v1
kind: Job
metadata:
  name: {{ include "quorate.name" .chart }}-{{ .name }}
  annotations:
    helm.sh/hook: {{ .hook }}
    helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
spec:
  # Helm gives up after five minutes. The Job must not change the cluster later.
  activeDeadlineSeconds: 280
  template:
    metadata:
      labels: {{ toJson ($values.podLabels | default dict) }}
      annotations: {{ toJson ($values.podAnnotations | default dict) }}
    spec:
      {{- include "quorate.pod" .chart | nindent 6 }}
      {{- /* The chart creates its account only after the hook. */}}
      {{- if and ($values.serviceAccount).name (not ($values.serviceAccount).create) }}
      serviceAccountName: {{ quote ($values.serviceAccount).name }}
      {{- end }}
      restartPolicy: Never
      containers:
        - name: etcdctl
          {{- include "quorate.container" .chart | nindent 10 }}
          command: [/usr/local/bin/etcdctl]
          args: {{ toJson (concat (list "member" "keep") $flags (splitList " " (include "quorate.members" .chart))) }}
          resources:
            requests: { cpu: 10m, memory: 64Mi }
            limits: { cpu: 500m, memory: 128Mi }
          env:
            - { name: ETCDCTL_ENDPOINTS, value: {{ include "quorate.endpoints" .chart | quote }} }
            {{- include "quorate.etcdctlEnv" (dict "values" $values "isOptional" true) | indent 12 }}
          volumeMounts: {{- include "quorate.secretMounts" $secrets | indent 12 }}
      volumes:
        {{- with $values.tls.clientSecret }}
        - { name: client-tls, secret: { secretName: {{ quote . }}, defaultMode: 288, optional: true } }
        {{- end }}
{{- end }}
