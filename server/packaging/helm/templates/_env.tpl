{{/* The variables of a member. Those of the value `env` replace these. */}}
{{- define "quorate.env" -}}
{{- $host := printf "$(ETCD_NAME).%s" (include "quorate.domain" .) }}
{{- $client := include "quorate.clientScheme" . }}
{{- $peer := include "quorate.peerScheme" . -}}
- { name: ETCD_NAME, valueFrom: { fieldRef: { fieldPath: metadata.name } } }
- { name: ETCD_DATA_DIR, value: /var/lib/etcd/data }
- { name: ETCD_AUTO_MEMBERSHIP, value: "true" }
- { name: ETCD_LISTEN_CLIENT_URLS, value: "{{ $client }}://0.0.0.0:2379" }
- { name: ETCD_LISTEN_PEER_URLS, value: "{{ $peer }}://0.0.0.0:2380" }
- { name: ETCD_LISTEN_METRICS_URLS, value: "http://0.0.0.0:2381" }
- { name: ETCD_ADVERTISE_CLIENT_URLS, value: "{{ $client }}://{{ $host }}:2379" }
- { name: ETCD_INITIAL_ADVERTISE_PEER_URLS, value: "{{ $peer }}://{{ $host }}:2380" }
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
# For `kubectl exec`. The pod's own entry in /etc/hosts has this name, so it needs no DNS.
- { name: ETCDCTL_ENDPOINTS, value: "{{ $client }}://{{ $host }}:2379" }
{{- include "quorate.etcdctlEnv" (dict "values" .Values "isOptional" false) }}
{{- end }}
