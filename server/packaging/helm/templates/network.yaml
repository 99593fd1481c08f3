{{- $name := include "quorate.name" . }}
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
spec:
  selector: {{- include "quorate.labels" . | nindent 4 }}
  ports:
    - { name: client, port: 2379, targetPort: client }
---
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}-headless
spec:
  clusterIP: None
  # Members must find each other before they are ready.
  publishNotReadyAddresses: true
  selector: {{- include "quorate.labels" . | nindent 4 }}
  ports:
    - { name: client, port: 2379, targetPort: client }
    - { name: peer, port: 2380, targetPort: peer }
---
# Whoever reaches the peer port without TLS can add a member, and gets all data.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ $name }}
spec:
  podSelector:
    matchLabels: {{- include "quorate.labels" . | nindent 6 }}
  ingress:
    - ports: [{ port: 2379 }]
      {{- $named := (.Values.networkPolicy).clientNamespaces | default list }}
      {{- /* Policies add up. So no other policy could close a port that this one opens. */}}
      {{- if or $named (not (or .Values.auth.secret .Values.tls.clientSecret)) }}
      from:
        - podSelector: {}
        {{- range $named }}
        - namespaceSelector: { matchLabels: { kubernetes.io/metadata.name: {{ quote . }} } }
        {{- end }}
      {{- end }}
    - ports: [{ port: 2381 }]
    - ports: [{ port: 2380 }]
      from:
        - podSelector:
            matchLabels: {{- include "quorate.labels" . | nindent 14 }}
