{{/* Checks that use `lookup` see nothing in `helm template`, and then pass. */}}

{{/* Not empty if Helm talks to a cluster. There, even a namespace that does not exist yet has an empty list of Services. */}}
{{- define "onced.connected" -}}
{{- if lookup "v1" "Service" .Release.Namespace "" }}true{{ end -}}
{{- end -}}

{{/*
Refuses settings that an environment variable of the container would silently override. It takes (list NAME CONFIG ENV), where ENV is
the container's variables as YAML.
*/}}
{{- define "onced.checkConfig" -}}
{{- range $setting, $_ := index . 1 -}}
{{- if contains (printf "name: ONCED_%s," ($setting | upper | replace "-" "_")) (index $ 2) -}}
{{- fail (printf "%s.%s is set by the chart, and your value would be ignored: remove it" (index $ 0) $setting) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* Refuses an install whose pods would wait for ever. */}}
{{- define "onced.checkInstall" -}}
{{- $name := include "onced.name" . -}}
{{- if include "onced.bootstrapUntil" . -}}
  {{- include "onced.checkInitialReplicas" . -}}
{{- else if and .Release.IsInstall (ne (toString .Values.bootstrap) "manual") (include "onced.connected" .) -}}
  {{- if not (lookup "v1" "PersistentVolumeClaim" .Release.Namespace (printf "data-%s-0" $name)) -}}
    {{- fail (printf "there is no volume data-%s-0. To create a new, empty cluster, add --set bootstrap=$(date +%%s), which is valid for 15 minutes. If a cluster existed before, restore its backup first (docs/kubernetes.md): without its idempotency keys, every retry runs again. To start the pods without forming a cluster, add --set bootstrap=manual" $name) -}}
  {{- end -}}
{{- end -}}
{{- end -}}

{{- define "onced.checkInitialReplicas" -}}
{{- if ne (int .Values.replicas) (int .Values.initialReplicas) -}}
{{- fail (printf "a new or restored cluster starts with all its nodes: set initialReplicas to %d, the value of replicas" (int .Values.replicas)) -}}
{{- end -}}
{{- end -}}

{{/*
Refuses an upgrade that could lose the quorum. It takes (list $ CHECKSUM), the checksum of the new pods.

Kubernetes stops pods from the highest number down. It waits for a higher pod that is not ready, but ignores lower ones,
and the PodDisruptionBudget. So while onced-0 is down, an update stops onced-2, and one node of three is left. While
onced-2 is down, the update begins with that pod, which is safe, and is how a bad update is undone.

From 1.37 on, Kubernetes stops all pods at once that are not available. A pod is available only when it has been ready for
minReadySeconds, and `helm --wait` returns before that. So an upgrade 5 s after an install would stop all three nodes.
*/}}
{{- define "onced.checkUpgrade" -}}
{{- $ := index . 0 -}}
{{- $checksum := index . 1 -}}
{{- $name := include "onced.name" $ -}}
{{- with lookup "apps/v1" "StatefulSet" $.Release.Namespace $name -}}
  {{- $before := int .spec.replicas -}}
  {{- $after := int $.Values.replicas -}}
  {{- $updates := and (ne $checksum (dig "metadata" "annotations" "onced/pods" "" .)) (not $.Values.update.onDelete) -}}
  {{- if and (lt $after $before) (or $updates (lt $after (sub $before 1)) (eq $after 1)) -}}
    {{- fail (printf "replicas would go from %d to %d, which can lose the quorum: remove one node at a time, keep at least two, and change no other value in the same upgrade" $before $after) -}}
  {{- end -}}
  {{- if and $.Release.IsUpgrade (include "onced.bootstrapIsFresh" $) (not (dig "status" "readyReplicas" 0 .)) -}}
    {{- fail "no node is ready, and an upgrade never forms a cluster. If the first install failed, run helm uninstall and install again. Otherwise remove the value bootstrap" -}}
  {{- end -}}
  {{- /* A value that is later than the install was made anew for this upgrade. 120 s are for clocks that differ. */ -}}
  {{- $installed := toDate "2006-01-02T15:04:05Z07:00" .metadata.creationTimestamp | unixEpoch -}}
  {{- if and $.Release.IsUpgrade (include "onced.bootstrapIsFresh" $) (gt (sub $.Values.bootstrap $installed) 120) -}}
    {{- fail "remove the value bootstrap, which is only for the first install. A pipeline that always sets it would form an empty cluster after the volumes are lost, and every retry would run again" -}}
  {{- end -}}
  {{- $available := int (dig "status" "availableReplicas" 0 .) -}}
  {{- $young := gt (int (dig "status" "readyReplicas" 0 .)) $available -}}
  {{- $several := gt (sub $before (max $available (int $.Values.update.partition))) 1 -}}
  {{- if and $updates $young $several (semverCompare ">=1.37.0-0" $.Capabilities.KubeVersion.Version) -}}
    {{- fail (printf "some pods have only just become ready, and Kubernetes would stop them all at once, which can lose the quorum. Repeat this upgrade in %v s" .spec.minReadySeconds) -}}
  {{- end -}}
  {{- $down := "" -}}
  {{- range $i := until $before -}}
    {{- $pod := printf "%s-%d" $name $i -}}
    {{- $found := lookup "v1" "Pod" $.Release.Namespace $pod -}}
    {{- $ready := false -}}
    {{- range dig "status" "conditions" list $found -}}
      {{- if and (eq .type "Ready") (eq .status "True") (not $found.metadata.deletionTimestamp) }}{{ $ready = true }}{{ end -}}
    {{- end -}}
    {{- if not $ready -}}
      {{- $down = $pod -}}
    {{- else if and $down (or (ge $i $after) (and $updates (ge $i (int $.Values.update.partition)))) -}}
      {{- fail (printf "%s is not ready, and this upgrade would stop %s too. Repair %[1]s first. If the repair needs these values, add --set update.onDelete=true and then delete that pod" $down $pod) -}}
    {{- end -}}
  {{- end -}}
{{- end -}}
{{- end -}}
