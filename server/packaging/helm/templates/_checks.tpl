{{/* Refuses values that would harm the cluster, or would not have the expected effect. */}}
{{- define "quorate.checks" -}}
{{- $name := include "quorate.name" . }}
{{- $installed := (lookup "v1" "ConfigMap" .Release.Namespace (printf "%s-members" $name)).data | default dict }}

{{- /* The labels name only the release, and those of running pods must stay. All charts of a release share the map .Release. */}}
{{- $first := .Release.quorateChart | default .Template.BasePath }}
{{- $_ := set .Release "quorateChart" $first }}
{{- if ne $first .Template.BasePath }}
{{- fail (printf "%s and %s are two clusters in one release, whose Services would select each other's pods: give each cluster a release of its own" (dir $first) (dir .Template.BasePath)) }}
{{- end }}

{{- if not (has (lower (toString (.Values.env.ETCD_FORCE_NEW_CLUSTER | default "false"))) (list "false" "f" "0")) }}
{{- fail "env.ETCD_FORCE_NEW_CLUSTER would make a cluster of each pod: name one pod in the value `survivor`" }}
{{- end }}

{{- if and .Values.survivor (not (has .Values.survivor (splitList " " (include "quorate.members" .)))) }}
{{- fail (printf "survivor must be one of these pods: %s" (include "quorate.members" .)) }}
{{- end }}

{{- $restore := include "quorate.restore" . }}
{{- $isRepeated := eq $restore ($installed.ETCD_INITIAL_RESTORE | default "") }}
{{- $claims := include "quorate.claims" (dict "chart" . "from" 0) }}
{{- if and $restore $claims (not $isRepeated) }}
{{- fail (printf "restore.url fills only new volumes, but these claims exist: %s. To keep their data, set restore.url to nothing. To replace it by the backup, see server/docs/backups.md#restore-under-helm" $claims) }}
{{- end }}

{{- range (lookup "v1" "PersistentVolumeClaim" .Release.Namespace "").items }}
{{- $labels := .metadata.labels | default dict }}
{{- $isOurs := and (eq (get $labels "app.kubernetes.io/name") "quorate") (eq (get $labels "app.kubernetes.io/instance") $.Release.Name) }}
{{- if and $isOurs (not $claims) (not (regexMatch (printf "^data-%s-[0-9]+$" $name) .metadata.name)) }}
{{- fail (printf "the name %s would start an empty cluster, because this release has its data in the claim %s: set `name` as before" $name .metadata.name) }}
{{- end }}
{{- end }}

{{- if and (contains "https://" ($installed.ETCD_INITIAL_CLUSTER | default "")) (not .Values.tls.peerSecret) }}
{{- fail "a pod without tls.peerSecret cannot reach the running ones: keep the value, or uninstall the release and install it without" }}
{{- end }}
{{- end }}
